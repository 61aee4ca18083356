//! Reads the feature level of the cluster, for commands that depend on it.

use dunlin_model::cluster::ImportTarget;
use dunlin_model::{Kind, Level, Object};

use crate::verbs::Session;

/// Can the hosts detect the format of a file from its content? Below that feature level the extension decides.
pub(crate) async fn detects_formats(session: &Session) -> bool {
    level(session).await.is_some_and(|level| level >= Level::DETECTED_FORMATS)
}

/// The cluster's feature level. None: it cannot be read.
pub(crate) async fn level(session: &Session) -> Option<Level> {
    import_target(session).await.map(|target| target.level)
}

pub(crate) async fn import_target(session: &Session) -> Option<ImportTarget> {
    match session.fleet.get(Kind::Cluster, "").await {
        Ok(Object::Cluster(cluster)) => Some(ImportTarget::of(&cluster)),
        _ => None,
    }
}
