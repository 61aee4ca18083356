//! Writes files in a storage pool that describe its images, and the templates that name them.
//!
//! One host writes, which the leader chooses and tells when something has changed. That host makes all files match what the cluster has,
//! whatever it has missed meanwhile. Files from before the cluster had the pool, or before it was restored, stay until the cluster knows
//! what they describe.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use dunlin_model::desired::PoolOrder;
use dunlin_model::image::Image;
use dunlin_model::recovery::{ImageRecord, TemplateRecord};
use dunlin_model::{ClusterId, Name, PoolId, Revision};
use dunlin_storage::durable;
use dunlin_storage::pool_kinds::directory::marker;
use dunlin_storage::pools::bases;
use dunlin_storage::pools::pool_record::block_catalog::{self, CATALOG};
use dunlin_storage::pools::pool_record::{self, IMAGE_FILE, Owner, PoolRecord, Projects, TEMPLATE_FILE};
use uuid::Uuid;

use super::RETRY_INTERVAL;
use crate::cluster_images::{self, Catalog};
use crate::host::Host;

/// Keeps the files in one pool up to date. Ends with the pool.
pub(super) async fn keep_in(host: Arc<Host>, name: Name, uid: PoolId) {
    let (mut marks, mut orders) = (host.pools.catalogs.subscribe(), host.pools.orders.subscribe());
    let (mut done, mut trouble) = (None, String::new());
    loop {
        let mark = marks.borrow_and_update().get(&name).copied();
        let order = orders.borrow_and_update().by_name.get(&name).filter(|order| order.uid == uid).cloned();
        let Some(order) = order else { return };
        // After a restore of the cluster all files are from before, and have to be compared again.
        let due = mark.map(|mark| (mark, order.restored_at));
        let mut is_left = due.is_some() && due != done;
        if is_left {
            // If this fails halfway, some files are new already. So it has to be done again even if the mark changes back.
            done = None;
            let written = write(&host, &name, order).await;
            is_left = !matches!(written, Ok(true));
            let error = written.err().map(|error| error.to_string()).unwrap_or_default();
            if !error.is_empty() && error != trouble {
                tracing::warn!(pool = %name, error, "could not write the descriptions of images to their storage pool");
            }
            trouble = error;
        }
        if !is_left {
            done = due;
        }
        let changed = tokio::select! {
            changed = marks.changed() => changed,
            changed = orders.changed() => changed,
            () = host.environment.timer.sleep(RETRY_INTERVAL), if is_left => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Asks for all images and templates, and writes those of the pool. False: it is too early for that.
async fn write(host: &Host, name: &Name, order: PoolOrder) -> io::Result<bool> {
    if order.kind(name).is_block_storage() {
        return write_in_block_storage(host, name, order).await;
    }
    let Ok(directory) = host.pools.directory(name) else { return Ok(false) };
    let Some(catalog) = cluster_images::catalog(&host.controllers).await else { return Ok(false) };
    let (pool, cluster, revision) = (name.clone(), order.cluster, catalog.revision);
    let projects = host.pools.records.borrow().projects.clone();
    let work = move || {
        let Some(since) = marker::known_since(&directory, &order)? else { return Ok(false) };
        let place = Place { images: bases::folder(&directory), pool, cluster, revision, since };
        place.take(&owners(&place.pool, catalog, &projects)).map(|()| true)
    };
    durable::on_own_thread(work).await
}

async fn write_in_block_storage(host: &Host, name: &Name, order: PoolOrder) -> io::Result<bool> {
    let Ok(folder) = host.pools.folder(name, CATALOG) else { return Ok(false) };
    let Some(catalog) = cluster_images::catalog(&host.controllers).await else { return Ok(false) };
    let (pool, revision) = (name.clone(), catalog.revision);
    let owners = owners(name, catalog, &host.pools.records.borrow().projects);
    let work = move || block_catalog::write(&*folder, (&pool, &order), revision, &owners).map(|()| true);
    durable::on_own_thread(work).await
}

/// The images that the pool has, and the templates that name one of them, by their uids.
fn owners(pool: &Name, catalog: Catalog, projects: &Projects) -> BTreeMap<Uuid, Owner> {
    let identity = |project: Option<&Name>| projects.get(project?).copied();
    let is_here = |image: &Image| image.spec.pool.as_ref() == Some(pool);
    let images: Vec<_> = catalog.images.into_iter().filter(is_here).collect();
    let names: BTreeSet<&Name> = images.iter().map(|image| &image.metadata.name).collect();
    let templates = catalog.templates.into_iter();
    let templates = templates.filter(|template| !template.spec.images().is_disjoint(&names));
    let templates = templates.map(|template| {
        let (metadata, last_number) = (template.metadata, template.status.last_number);
        let (uid, name, labels) = (metadata.uid, metadata.name, metadata.labels);
        let project_identity = identity(template.spec.project.as_ref());
        Owner::Template(TemplateRecord {
            uid,
            name,
            labels,
            project_identity,
            spec: template.spec,
            last_number,
        })
    });
    let mut owners: Vec<Owner> = templates.collect();
    owners.extend(images.into_iter().map(|image| {
        let (uid, name, labels) = (image.metadata.uid, image.metadata.name, image.metadata.labels);
        let project_identity = identity(image.spec.project.as_ref());
        Owner::Image(ImageRecord { uid, name, labels, project_identity, spec: image.spec })
    }));
    owners.into_iter().map(|owner| (owner.uid(), owner)).collect()
}

/// The pool to which is written, and the cluster that owns it.
struct Place {
    /// The folder with the images of the pool.
    images: PathBuf,
    pool: Name,
    cluster: ClusterId,
    /// The revision of what is written.
    revision: Revision,
    /// The cluster may not know what is older than this.
    since: SystemTime,
}

impl Place {
    /// Makes the files of this cluster match these objects.
    fn take(&self, owners: &BTreeMap<Uuid, Owner>) -> io::Result<()> {
        for uid in pool_record::folders_of_images(&self.images)? {
            if !owners.contains_key(&uid) {
                self.clear(&self.images.join(uid.to_string()))?;
            }
        }
        owners.iter().try_for_each(|(uid, owner)| self.put(&self.images.join(uid.to_string()), owner))
    }

    fn put(&self, folder: &Path, owner: &Owner) -> io::Result<()> {
        if let Some((there, is_known)) = self.own(&folder.join(owner.file()))?
            // Another host may have written a newer one. A file from before is written again, so that it can be removed like others.
            && (there.revision > self.revision || is_known && there.owner == *owner)
        {
            return Ok(());
        }
        match fs::create_dir(folder) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
            made => made?,
        }
        let (cluster, revision, pool) = (self.cluster, self.revision, self.pool.clone());
        pool_record::save(folder, &PoolRecord { cluster, revision, pool, owner: owner.clone() })
    }

    /// Removes the files that the cluster has written about an object that is gone, and their folder if that is then empty.
    fn clear(&self, folder: &Path) -> io::Result<()> {
        for file in [IMAGE_FILE, TEMPLATE_FILE].map(|file| folder.join(file)) {
            let Some((there, is_known)) = self.own(&file)? else { continue };
            if is_known && there.revision <= self.revision {
                durable::remove(&file)?;
            }
        }
        // This fails if there is more in the folder.
        let _ = fs::remove_dir(folder);
        Ok(())
    }

    /// Reads a file of this cluster. Returns also whether the cluster must know what it describes: it may have been restored since. None:
    /// there is no such file.
    fn own(&self, file: &Path) -> io::Result<Option<(PoolRecord, bool)>> {
        match pool_record::load(file)? {
            Some(Ok(there)) if there.cluster == self.cluster => {
                Ok(Some((there, fs::metadata(file)?.modified()? > self.since)))
            }
            _ => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tempfile::TempDir;

    use super::*;

    fn card(name: &str, uid: u128) -> Value {
        let uid = Uuid::from_u128(uid);
        json!({"name": name, "uid": uid, "generation": 1, "revision": 1, "created": "2026-11-23T10:00:00.123Z"})
    }

    /// An image in each of two pools, and a template of each.
    fn catalog() -> Catalog {
        let image = |name: &str, uid, pool: &str| {
            let spec = json!({"format": "qcow2", "sha256": "ab".repeat(32), "size_bytes": 4, "pool": pool});
            serde_json::from_value(json!({"metadata": card(name, uid), "spec": spec, "status": {}})).unwrap()
        };
        let template = |name: &str, uid, image: &str| {
            let vm = json!({"mem_mib": 64, "disks": [{"name": "vda", "source": {"image": image}}]});
            let (spec, status) = (json!({"versions": [{"number": 2, "vm": vm}]}), json!({"last_number": 3}));
            serde_json::from_value(json!({"metadata": card(name, uid), "spec": spec, "status": status}))
                .unwrap()
        };
        Catalog {
            revision: Revision(1),
            images: vec![image("disk", 1, "share"), image("other", 2, "fast")],
            templates: vec![template("site", 3, "disk"), template("mail", 4, "other")],
        }
    }

    /// The files in a pool match what the cluster has. Those of another cluster stay, and so do those that the cluster may not know.
    #[test]
    fn a_catalog_follows_its_cluster() {
        let folder = TempDir::new().unwrap();
        let images = folder.path().join("images");
        let (always, never) = (SystemTime::UNIX_EPOCH, SystemTime::now() + RETRY_INTERVAL * 360);
        let take = |cluster: u128, revision: u64, since: SystemTime, has_all: bool| {
            let (pool, cluster) = ("share".parse().unwrap(), ClusterId(Uuid::from_u128(cluster)));
            let place = Place { images: images.clone(), pool, cluster, revision: Revision(revision), since };
            let owners =
                if has_all { owners(&place.pool, catalog(), &Projects::new()) } else { BTreeMap::new() };
            place.take(&owners).unwrap();
            let there = pool_record::folders_of_images(&images).unwrap();
            there.iter().map(Uuid::as_u128).collect::<Vec<_>>()
        };
        assert!(take(7, 5, always, false).is_empty(), "it never had an image");
        fs::create_dir(&images).unwrap();
        assert_eq!(take(7, 5, always, true), [1, 3]);
        let file = images.join(Uuid::from_u128(3).to_string()).join(TEMPLATE_FILE);
        let read = || pool_record::load(&file).unwrap().unwrap().unwrap();
        let Owner::Template(site) = read().owner else { panic!("it is a template") };
        assert_eq!((site.name.as_str(), site.spec.versions[0].number, site.last_number), ("site", 2, 3));

        assert_eq!(take(7, 6, always, true), [1, 3]);
        assert_eq!(read().revision, Revision(5), "nothing has changed");
        assert_eq!(take(7, 4, always, false), [1, 3], "another host has heard more");
        assert_eq!(take(7, 7, never, false), [1, 3], "the cluster was restored since");
        assert_eq!(take(8, 1, always, false), [1, 3], "it is another cluster");
        assert_eq!(take(8, 1, always, true), [1, 3]);
        assert_eq!(take(7, 9, always, false), [1, 3], "they came back elsewhere");
        assert!(take(8, 2, always, false).is_empty());
    }
}
