//! Finds the images and templates that are described in the storage pools of this host, and whether their data is there.

use std::collections::BTreeMap;
use std::io;

use dunlin_model::image::ImageSpec;
use dunlin_model::recovery::{FoundTemplate, ImageRecord, PoolFind, TemplateRecord};
use dunlin_model::{ClusterId, Name};
use uuid::Uuid;

use super::{Place, unknown};
use crate::pools::bases;
use crate::pools::metadata::Folder;
use crate::pools::pool_record::block_catalog::{self, CATALOG};
use crate::pools::pool_record::{self, IMAGE_FILE, Owner, PoolRecord, TEMPLATE_FILE};

/// The images and templates in the pools of this host.
pub(super) struct Catalog<'a> {
    /// The pool that is searched.
    own: &'a Place,
    /// The UIDs of all that is described there, with the reason if it cannot be read.
    folders: BTreeMap<Uuid, String>,
    /// The records in all pools.
    records: Vec<(&'a Place, PoolRecord)>,
}

impl<'a> Catalog<'a> {
    pub(super) fn read(own: &'a Place, others: &'a [Place]) -> io::Result<Self> {
        let (mut folders, mut records) = (BTreeMap::new(), Vec::new());
        for place in std::iter::once(own).chain(others) {
            for (uid, folder, file) in documents(place)? {
                let trouble = match pool_record::load_from(&*folder, &file)? {
                    Some(Ok(record)) if record.owner.uid() == uid && file.contains(record.owner.file()) => {
                        records.push((place, record));
                        String::new()
                    }
                    Some(Ok(_)) => format!("{file} belongs to another object"),
                    Some(Err(why)) => format!("{file} cannot be used: {why}"),
                    None => continue,
                };
                if place.pool == own.pool {
                    folders.insert(uid, trouble);
                }
            }
        }
        Ok(Self { own, folders, records })
    }

    /// The UIDs of all that is described in the pool that is searched.
    pub(super) fn uids(&self) -> impl Iterator<Item = Uuid> {
        self.folders.keys().copied()
    }

    pub(super) fn has(&self, uid: Uuid) -> bool {
        self.folders.contains_key(&uid)
    }

    /// What is described under this UID. None: it is in another pool by now.
    pub(super) fn find(&self, uid: Uuid) -> io::Result<Option<PoolFind>> {
        let Some((place, record)) = self.newest(|record| record.owner.uid() == uid) else {
            let trouble = self.folders.get(&uid).filter(|trouble| !trouble.is_empty());
            return Ok(trouble.map(|why| PoolFind::UnknownImage(unknown(uid, why))));
        };
        Ok(match &record.owner {
            Owner::Template(template) => Some(PoolFind::Template(self.template(record.cluster, template)?)),
            Owner::Image(image) if place.pool == self.own.pool => Some(match kept(place, image)? {
                Ok(image) => PoolFind::Image(image),
                Err(why) => PoolFind::UnknownImage(unknown(uid, &why)),
            }),
            Owner::Image(_) | Owner::Vm(_) | Owner::Volume(_) => None,
        })
    }

    /// The newest record that fits.
    fn newest(&self, is_it: impl Fn(&PoolRecord) -> bool) -> Option<(&'a Place, &PoolRecord)> {
        let all = self.records.iter().filter(|(_, record)| is_it(record));
        all.max_by_key(|(_, record)| record.revision).map(|(place, record)| (*place, record))
    }

    /// A template with the present names of its pools, and those of its images whose data is there.
    fn template(&self, cluster: ClusterId, template: &TemplateRecord) -> io::Result<FoundTemplate> {
        let stands = self.records.iter().filter(|(_, record)| record.owner.uid() == template.uid.0);
        let pools: BTreeMap<&Name, &Name> =
            stands.map(|(place, record)| (&record.pool, &place.pool)).collect();
        let mut images = Vec::new();
        for name in template.spec.images() {
            let is_it = |image: &ImageRecord| image.name == *name;
            let found = self.newest(|record| {
                record.cluster == cluster && matches!(&record.owner, Owner::Image(image) if is_it(image))
            });
            if let Some((place, PoolRecord { owner: Owner::Image(image), .. })) = found {
                images.extend(kept(place, image)?.ok());
            }
        }
        let mut template = template.clone();
        for disk in template.spec.versions.iter_mut().flat_map(|version| &mut version.vm.disks) {
            if let Some(now) = disk.pool.as_ref().and_then(|pool| pools.get(pool)) {
                disk.pool = Some(Name::clone(now));
            }
        }
        Ok(FoundTemplate { template, images })
    }
}

/// The UID of an image or template, and the folder and name of a document that may describe it.
type Document = (Uuid, Box<dyn Folder>, String);

fn documents(place: &Place) -> io::Result<Vec<Document>> {
    if let Some(block) = &place.block {
        let names = block_catalog::documents(&*block.folder(CATALOG))?;
        return Ok(names.into_iter().map(|(uid, name)| (uid, block.folder(CATALOG), name)).collect());
    }
    let folder = |uid: Uuid| -> Box<dyn Folder> { Box::new(place.images().join(uid.to_string())) };
    let of = |uid| [IMAGE_FILE, TEMPLATE_FILE].map(|file| (uid, folder(uid), file.to_owned()));
    Ok(pool_record::folders_of_images(&place.images())?.into_iter().flat_map(of).collect())
}

/// An image as it is in that pool, or why its data cannot be used.
fn kept(place: &Place, image: &ImageRecord) -> io::Result<Result<ImageRecord, String>> {
    let here = ImageRecord {
        spec: ImageSpec { pool: Some(place.pool.clone()), ..image.spec.clone() },
        ..image.clone()
    };
    if let Some(block) = &place.block {
        let missing = || format!("the data of image {} is missing", image.name);
        return Ok(block.has_image(&place.pool, &image.spec.sha256)?.then_some(here).ok_or_else(missing));
    }
    let path = bases::path_in(&place.directory, &image.spec);
    let why = match std::fs::metadata(&path) {
        Ok(meta) if meta.len() == image.spec.size_bytes => return Ok(Ok(here)),
        Ok(meta) => format!("has {} bytes, not {}", meta.len(), image.spec.size_bytes),
        Err(e) if e.kind() == io::ErrorKind::NotFound => "is missing".to_owned(),
        Err(e) => return Err(e),
    };
    Ok(Err(format!("the data of image {} cannot be used: {} {why}", image.name, path.display())))
}

#[cfg(test)]
mod tests {
    use dunlin_model::Revision;
    use serde_json::{Value, json};
    use tempfile::TempDir;

    use super::*;

    /// Writes the record of an image or template into a pool, which was called `then`.
    fn tell(place: &Place, then: &str, owner: &Value) {
        let owner: Owner = serde_json::from_value(owner.clone()).unwrap();
        let folder = place.images().join(owner.uid().to_string());
        std::fs::create_dir_all(&folder).unwrap();
        let (cluster, revision, pool) = (ClusterId(Uuid::nil()), Revision(5), then.parse().unwrap());
        pool_record::save(&folder, &PoolRecord { cluster, revision, pool, owner }).unwrap();
    }

    /// An image whose hash is made of its uid, with its data or without them.
    fn image(place: &Place, then: &str, (uid, name): (u128, &str), has_data: bool) {
        let sha256 = uid.to_string().repeat(64);
        let spec = json!({"format": "qcow2", "sha256": sha256, "size_bytes": 4, "pool": then});
        tell(place, then, &json!({"image": {"uid": Uuid::from_u128(uid), "name": name, "spec": spec}}));
        if has_data {
            std::fs::write(place.images().join(format!("{sha256}.qcow2")), "data").unwrap();
        }
    }

    /// A template is found with its images in all pools, whatever the pools are called now. An image without its data is left out.
    #[test]
    fn a_template_is_found_with_its_images() {
        let folder = TempDir::new().unwrap();
        let host = "node1".parse().unwrap();
        let place = |pool: &str| Place::new(pool.parse().unwrap(), &folder.path().join(pool), &host);
        let (own, others) = (place("a"), [place("b")]);
        image(&own, "share", (1, "site-vda"), true);
        image(&others[0], "fast", (2, "site-vdb"), true);
        image(&own, "share", (3, "lost"), false);
        let disk = |name: &str, image: &str, pool: &str| json!({"name": name, "source": {"image": image}, "pool": pool, "linked": true});
        let disks = json!([disk("vda", "site-vda", "share"), disk("vdb", "site-vdb", "fast")]);
        let versions = json!([{"number": 1, "vm": {"mem_mib": 64, "disks": disks}, "images": ["lost"]}]);
        let site = json!({"uid": Uuid::from_u128(4), "name": "site", "spec": {"versions": versions}, "last_number": 2});
        tell(&own, "share", &json!({"template": site}));
        tell(&others[0], "fast", &json!({"template": site}));

        let catalog = Catalog::read(&own, &others).unwrap();
        assert_eq!(catalog.uids().map(|uid| uid.as_u128()).collect::<Vec<_>>(), [1, 3, 4]);
        let find = |uid: u128| catalog.find(Uuid::from_u128(uid)).unwrap().unwrap();
        assert!(matches!(find(1), PoolFind::Image(image) if image.spec.pool.as_ref() == Some(&own.pool)));
        assert!(matches!(find(3), PoolFind::UnknownImage(lost) if lost.why.ends_with("is missing")));
        let PoolFind::Template(found) = find(4) else { panic!("it is a template") };
        let images = found.images.iter();
        let images = images.map(|image| format!("{} {}", image.name, image.spec.pool.as_ref().unwrap()));
        assert_eq!(images.collect::<Vec<_>>(), ["site-vda a", "site-vdb b"]);
        let disks = found.template.spec.versions[0].vm.disks.iter();
        let pools: Vec<&str> = disks.filter_map(|disk| disk.pool.as_ref()).map(Name::as_str).collect();
        assert_eq!(pools, ["a", "b"]);
    }
}
