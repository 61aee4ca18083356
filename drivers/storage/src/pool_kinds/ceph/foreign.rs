//! Volumes that are clones of RBD images which Dunlin has not made. The data of such an image are never changed.

use std::io::{self, ErrorKind};

use async_trait::async_trait;
use dunlin_model::ceph::ForeignImage;
use serde::Deserialize;
use serde::de::IgnoredAny;
use uuid::Uuid;

use super::client::{Client, unless};
use super::volumes::{FEATURES, Rbd, image_of};
use crate::volumes::{ForeignImages, Volume};

/// The response to `rbd info`.
#[derive(Deserialize)]
struct Info {
    size: u64,
    features: Vec<String>,
}

/// The response to `rbd status`.
#[derive(Deserialize)]
struct Status {
    watchers: Vec<IgnoredAny>,
}

#[async_trait]
impl ForeignImages for Rbd {
    async fn check(&self, image: &str) -> io::Result<u64> {
        let (client, image) =
            (self.client(), self.0.foreign_image(image).map_err(io::Error::other)?.to_string());
        // One after the other: `rbd status` would list the other program.
        let found = async {
            let status: Status = client.rbd(&["status", &image]).json().await?;
            Ok((client.rbd(&["info", &image]).json::<Info>().await?, status))
        };
        let problem = match unless(ErrorKind::NotFound, found.await)? {
            None => "does not exist",
            Some((_, status)) if !status.watchers.is_empty() => {
                "is open; stop its guest, and see `rbd status`"
            }
            Some((info, _)) if !info.features.iter().any(|feature| feature == "layering") => {
                "lacks the feature `layering`, so it can only be copied"
            }
            Some((info, _)) => return Ok(info.size),
        };
        Err(io::Error::other(format!("RBD image {image} {problem}")))
    }

    async fn adopt(&self, image: &str, draft: &Volume) -> io::Result<()> {
        self.check(image).await?;
        let (client, image) = (self.client(), self.0.foreign_image(image).map_err(io::Error::other)?);
        let (snapshot, clone) =
            (format!("{image}@dunlin-{}", Uuid::new_v4().simple()), self.spec(&draft.path));
        client.rbd(&["snap", "create", &snapshot]).run().await?;
        let args =
            ["clone", "--rbd-default-clone-format", "2", "--image-feature", FEATURES, &snapshot, &clone];
        let cloned = self.run_creation(&args).await;
        // Ceph keeps the snapshot in its trash for as long as a clone needs it.
        cloned.and(client.rbd(&["snap", "remove", &snapshot]).run().await)?;
        let guest = Client::guest_of(&self.0);
        let Err(error) = guest.librbd(&["read", image_of(&draft.path)]).run().await else { return Ok(()) };
        let (user, ForeignImage { pool, namespace, .. }) = (guest.user(), &image);
        Err(io::Error::other(format!(
            "client.{user} cannot read {image}; add `profile rbd-read-only pool={pool} namespace=\"{namespace}\"` to its osd caps \
             with `ceph auth caps`, and the same for the image's data pool ({error})"
        )))
    }
}
