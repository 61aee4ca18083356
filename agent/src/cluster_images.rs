//! Asks the controllers for the images of the cluster, their data, and the templates that name them, and which data in a pool it does not know.

use std::collections::BTreeSet;

use dunlin_model::image::Image;
use dunlin_model::pool_leftovers::Leftovers;
use dunlin_model::template::Template;
use dunlin_model::{ErrorCode, Fault, Invalid, Kind, Name, Revision};
use dunlin_proto::v1::object::Choice;
use dunlin_proto::{OrFault as _, v1};
use dunlin_storage::images::{Download, ImageServers};
use futures_util::StreamExt as _;
use uuid::Uuid;

use crate::controllers::Controllers;

/// All images and templates of the cluster.
#[derive(Debug)]
pub(crate) struct Catalog {
    /// The revision of the images. Templates may be newer.
    pub(crate) revision: Revision,
    pub(crate) images: Vec<Image>,
    pub(crate) templates: Vec<Template>,
}

#[async_trait::async_trait]
impl ImageServers for Controllers {
    fn endpoints(&self) -> Vec<String> {
        Controllers::endpoints(self)
    }

    async fn download(&self, endpoint: &str, sha256: &str, offset_bytes: u64) -> Result<Download, Fault> {
        let mut client = v1::fleet_client::FleetClient::new(self.dial(endpoint).await?);
        let request = v1::DownloadBlobRequest { sha256: sha256.to_owned(), offset: offset_bytes };
        let chunks = client.download_blob(request).await.or_fault()?.into_inner();
        Ok(chunks.map(|chunk| Ok(chunk.or_fault()?.data)).boxed())
    }
}

/// The hashes of all images of the cluster. None: no controller could be asked.
pub(crate) async fn hashes(controllers: &Controllers) -> Option<BTreeSet<String>> {
    let Hashes(images) = list_hashes(controllers, v1::Consistency::Stale).await?;
    Some(images.into_iter().map(|(sha256, _)| sha256).collect())
}

/// The hash of each image, and the storage pools that it has moved out of.
#[derive(Clone, Debug)]
pub(crate) struct Hashes(Vec<(String, Vec<String>)>);

impl Hashes {
    /// The hashes of the images that this pool is to keep, if it has them.
    pub(crate) fn wanted_in(&self, pool: &Name) -> BTreeSet<String> {
        let wanted = self.0.iter().filter(|(_, former)| !former.iter().any(|left| left == pool.as_str()));
        wanted.map(|(sha256, _)| sha256.clone()).collect()
    }
}

/// All of them, up to date: one controller may not have heard of the newest changes yet.
pub(crate) async fn current_hashes(controllers: &Controllers) -> Option<Hashes> {
    list_hashes(controllers, v1::Consistency::Linearizable).await
}

async fn list_hashes(controllers: &Controllers, consistency: v1::Consistency) -> Option<Hashes> {
    let (_, images) = all(controllers, Kind::Image, consistency).await?;
    let hash = |choice| match choice {
        Choice::Image(v1::Image { spec: Some(spec), status, .. }) => {
            Some((spec.sha256, status.unwrap_or_default().former_pools))
        }
        _ => None,
    };
    Some(Hashes(images.into_iter().filter_map(hash).collect()))
}

/// All images and templates, up to date. None: no controller could be asked, or one of them cannot be read, which would make it seem
/// deleted.
pub(crate) async fn catalog(controllers: &Controllers) -> Option<Catalog> {
    let (revision, images) = all(controllers, Kind::Image, v1::Consistency::Linearizable).await?;
    let (_, templates) = all(controllers, Kind::Template, v1::Consistency::Linearizable).await?;
    let unreadable =
        |refusal: &Invalid| tracing::error!(%refusal, "could not read the cluster's images and templates");
    read(revision, images, templates).inspect_err(unreadable).ok()
}

fn read(revision: Revision, images: Vec<Choice>, templates: Vec<Choice>) -> Result<Catalog, Invalid> {
    let image = |choice| if let Choice::Image(image) = choice { Some(Image::try_from(image)) } else { None };
    let template = |choice| {
        if let Choice::Template(template) = choice { Some(Template::try_from(template)) } else { None }
    };
    let images = images.into_iter().filter_map(image).collect::<Result<_, _>>()?;
    let templates = templates.into_iter().filter_map(template).collect::<Result<_, _>>()?;
    Ok(Catalog { revision, images, templates })
}

/// The leftovers among these owners of data in a pool. None: the cluster is too old to tell.
pub(crate) async fn find_leftovers(
    controllers: &Controllers,
    pool: &Name,
    owners: &BTreeSet<Uuid>,
) -> Result<Option<Leftovers>, Fault> {
    let leader =
        controllers.session().ok_or_else(|| Fault::new(ErrorCode::Unavailable, "there is no session"))?;
    let request = v1::FindLeftoversRequest {
        pool: pool.to_string(),
        owners: owners.iter().map(Uuid::to_string).collect(),
    };
    let response = match v1::agent_gate_client::AgentGateClient::new(leader).find_leftovers(request).await {
        // A leader of an earlier release.
        Err(status) if status.code() == tonic::Code::Unimplemented => return Ok(None),
        response => response.or_fault()?.into_inner(),
    };
    Ok(response.leftovers.map(Leftovers::try_from).transpose()?)
}

/// All objects of a kind, and the revision of the list. None: no controller could be asked.
async fn all(
    controllers: &Controllers,
    kind: Kind,
    consistency: v1::Consistency,
) -> Option<(Revision, Vec<Choice>)> {
    for endpoint in controllers.endpoints() {
        match of_one(controllers, &endpoint, kind, consistency).await {
            Ok(listed) => return Some(listed),
            Err(fault) => {
                tracing::debug!(%fault, %kind, "this controller did not list the cluster's objects");
            }
        }
    }
    None
}

/// The objects that one controller knows.
async fn of_one(
    controllers: &Controllers,
    endpoint: &str,
    kind: Kind,
    consistency: v1::Consistency,
) -> Result<(Revision, Vec<Choice>), Fault> {
    let mut client = v1::fleet_client::FleetClient::new(controllers.dial(endpoint).await?);
    let mut objects = Vec::new();
    let mut request = v1::ListRequest {
        kind: v1::Kind::from(kind).into(),
        consistency: consistency.into(),
        ..v1::ListRequest::default()
    };
    loop {
        let page = client.list(request.clone()).await.or_fault()?.into_inner();
        objects.extend(page.objects.into_iter().filter_map(|object| object.choice));
        if !page.more {
            return Ok((Revision(page.revision), objects));
        }
        request.page_token = page.next_page_token;
    }
}
