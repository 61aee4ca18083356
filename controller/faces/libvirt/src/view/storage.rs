//! Storage as clients see it: every volume is in the folder `/dunlin/POOL`. Two pools are added: `default`, and `image` with the images.

use std::borrow::Cow;
use std::path::Path;

use dunlin_domain_xml::VOLUMES;
use dunlin_domain_xml::storage::{NewVolume, volume_name};
use dunlin_libvirt_wire::fault::{NO_POOL, NO_VOLUME};
use dunlin_libvirt_wire::types as wire;
use dunlin_model::image::{Image, MEDIUM_LABEL};
use dunlin_model::local_pool::LOCAL_POOL;
use dunlin_model::pool::Pool;
use dunlin_model::pool_kind::PoolVerb;
use dunlin_model::pool_room::PoolRoom;
use dunlin_model::vm::DiskFormat;
use dunlin_model::volume::Volume;
use dunlin_model::{Labels, Name, PoolId};
use uuid::Uuid;

use super::View;
use crate::activation::Activation;
use crate::error::{Error, Result};

/// The pool that clients use unless they are told otherwise. If the cluster has none of this name, it stands for another one.
pub(crate) const DEFAULT_POOL: &str = "default";
/// The pool of the images. Domain XML has the same name for it.
pub(crate) const IMAGE_POOL: &str = "image";
/// The label of pools that clients have defined. virt-install does so for the folder of any disk, so they never stand for `default`.
pub(crate) const DEFINED_BY: (&str, &str) = ("dunlin.dev/defined-by", "libvirt");
/// The label with the name that a client gave to a volume, if that is not a valid name in the cluster.
const FILE_NAME: &str = "dunlin.dev/libvirt-name";
/// The label of volumes that were created in `default`. Vagrant takes one that names another pool for missing.
const CREATED_IN: &str = "dunlin.dev/libvirt-pool";

/// Records how a client has named a new volume and its pool. A copy comes with the labels of its original.
pub(crate) fn label_volume(labels: &mut Labels, pool: &PoolView, new: &NewVolume) {
    for (key, given, stored) in
        [(FILE_NAME, new.file_name.as_str(), &new.name), (CREATED_IN, pool.name.as_str(), &pool.target)]
    {
        labels.remove(key);
        labels.extend((given != stored.as_str()).then(|| (key.to_owned(), given.to_owned())));
    }
}

/// Was it created in `default` while that stood for `local`? It stays there when the cluster gets shared storage.
fn stays_in_default(volume: &Volume) -> bool {
    volume.spec.pool.as_str() == LOCAL_POOL && volume.metadata.labels.contains_key(CREATED_IN)
}

pub(crate) fn path_of(pool: impl std::fmt::Display, name: impl std::fmt::Display) -> String {
    format!("{VOLUMES}/{pool}/{name}")
}

/// The pool and the rest of a path. None: it is a path on a host.
pub(crate) fn split_path(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix(VOLUMES)?.strip_prefix('/')?.split_once('/')
}

#[derive(Clone, Debug)]
pub(crate) struct PoolView {
    pub(crate) name: Name,
    pub(crate) uid: PoolId,
    /// The pool that has the volumes.
    pub(crate) target: Name,
    pub(crate) room: PoolRoom,
    pub(crate) activation: Activation,
    pub(crate) is_in_maintenance: bool,
}

impl PoolView {
    pub(crate) fn of(Pool { metadata, spec, status }: &Pool) -> Self {
        let activation = Activation::of(&metadata.labels).after_use(|| status.room.promised_mib > 0);
        Self {
            name: metadata.name.clone(),
            uid: activation.uuid.map_or(metadata.uid, PoolId),
            target: metadata.name.clone(),
            room: status.room,
            activation,
            is_in_maintenance: spec.maintenance,
        }
    }

    pub(crate) fn reference(&self) -> wire::Pool {
        wire::Pool { name: self.name.to_string(), uuid: self.uid.0.into_bytes() }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.activation.is_active() && !self.is_in_maintenance
    }

    pub(crate) fn path(&self) -> String {
        format!("{VOLUMES}/{}", self.target)
    }

    pub(crate) fn has_images(&self) -> bool {
        self.target.as_str() == IMAGE_POOL
    }
}

/// What a client takes for a volume.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)] // Lives for one call.
pub(crate) enum Item<'a> {
    Volume(Cow<'a, Volume>),
    Image(Cow<'a, Image>),
}

impl Item<'_> {
    pub(crate) fn name(&self) -> &Name {
        match self {
            Self::Volume(volume) => volume.called(),
            Self::Image(image) => &image.metadata.name,
        }
    }

    /// The name that clients see. The label no longer counts once the volume was renamed.
    pub(crate) fn file_name(&self) -> &str {
        let is_current = |given: &&str| volume_name(given).is_ok_and(|name| name == *self.name());
        self.label(FILE_NAME).filter(is_current).unwrap_or(self.name().as_str())
    }

    fn label(&self, key: &str) -> Option<&str> {
        let Self::Volume(volume) = self else { return None };
        volume.metadata.labels.get(key).map(String::as_str)
    }

    pub(crate) fn pool(&self) -> &str {
        match self {
            Self::Volume(volume) => volume.spec.pool.as_str(),
            Self::Image(_) => IMAGE_POOL,
        }
    }

    pub(crate) fn size_mib(&self) -> u64 {
        match self {
            Self::Volume(volume) => volume.spec.size_mib,
            Self::Image(image) => image.disk_mib(),
        }
    }

    pub(crate) fn format(&self) -> DiskFormat {
        match self {
            Self::Volume(volume) => volume.spec.format,
            Self::Image(image) => image.spec.format.into(),
        }
    }

    pub(crate) fn path(&self) -> String {
        path_of(self.pool(), self.file_name())
    }

    /// `pool` is the name under which the client has found it.
    pub(crate) fn reference(&self, pool: &str) -> wire::Volume {
        wire::Volume { pool: pool.to_owned(), name: self.file_name().to_owned(), key: self.path() }
    }
}

impl View<'_> {
    pub(crate) fn pools(&self) -> impl Iterator<Item = PoolView> {
        const ADDED: [&str; 2] = [DEFAULT_POOL, IMAGE_POOL];
        let stored = self
            .inventory
            .all::<Pool>()
            // libvirt has no pools without volumes.
            .filter(|pool| pool.spec.s3.is_none())
            .map(|pool| PoolView::of(&pool))
            .filter(|pool| !ADDED.contains(&pool.name.as_str()));
        stored.chain(ADDED.into_iter().filter_map(|name| self.pool(name).ok()))
    }

    pub(crate) fn pool(&self, name: &str) -> Result<PoolView> {
        let missing = || Error::new(NO_POOL, format_args!("no storage pool with matching name '{name}'"));
        let (own, cluster) = (name.parse::<Name>().map_err(|_| missing())?, self.inventory.cluster()?.1);
        let added = |number: u128| PoolId(Uuid::from_u128(cluster.0.as_u128() ^ number));
        match (name, self.inventory.named::<Pool>(name)) {
            (IMAGE_POOL, _) => Ok(PoolView {
                name: own.clone(),
                uid: added(1),
                target: own,
                room: PoolRoom::default(),
                activation: Activation::ALWAYS_ON,
                is_in_maintenance: false,
            }),
            (_, Some(pool)) => Ok(PoolView::of(&pool)),
            (DEFAULT_POOL, None) => self
                .usual_pool()
                .map(|pool| PoolView { name: own, uid: added(2), ..PoolView::of(&pool) })
                .ok_or_else(missing),
            (_, None) => Err(missing()),
        }
    }

    /// In a strict cluster, refuses a pool that has yet to be started.
    pub(crate) fn started_pool(&self, name: &str) -> Result<PoolView> {
        Some(self.pool(name)?)
            .filter(|pool| pool.activation.is_active() || !self.inventory.is_strict())
            .ok_or_else(|| Error::wrong_state(format_args!("storage pool '{name}' is not active")))
    }

    /// The pool of a volume: `default` if it was created there, whichever way it was found.
    pub(crate) fn pool_of(&self, volume: &wire::Volume) -> Result<PoolView> {
        let is_it = |item: Item<'_>| item.label(CREATED_IN).is_some() && item.path() == volume.key;
        self.pool(if self.item(DEFAULT_POOL, &volume.name).is_ok_and(is_it) {
            DEFAULT_POOL
        } else {
            &volume.pool
        })
    }

    /// The pool, if its XML has its directory on the hosts as the target: a client has defined it, and the caller may use such paths.
    /// Scripts for release 0.4 must not see that directory: one that deletes all volumes would delete its files too.
    pub(crate) fn with_real_path(&self, name: &Name) -> Option<Cow<'_, Pool>> {
        self.inventory.named::<Pool>(name.as_str()).filter(|pool| {
            pool.metadata.labels.contains_key(DEFINED_BY.0)
                && self.inventory.may_use_host_files()
                && self.inventory.is_strict()
        })
    }

    /// The pool that the URI names, or the oldest shared one that is neither for backups nor defined by a client, or else `local`.
    fn usual_pool(&self) -> Option<Cow<'_, Pool>> {
        if let Some(name) = &self.options.pool {
            return self.inventory.named(name.as_str());
        }
        let fits = |pool: &Cow<'_, Pool>| {
            !pool.spec.local
                && pool.spec.can(PoolVerb::Upload)
                && pool.spec.plans().next().is_none()
                && !pool.metadata.labels.contains_key(DEFINED_BY.0)
        };
        self.inventory
            .all::<Pool>()
            .filter(fits)
            .min_by_key(|pool| pool.metadata.created)
            .or_else(|| self.inventory.named(LOCAL_POOL))
    }

    /// The oldest pool that has this directory on the hosts.
    pub(crate) fn pool_in(&self, directory: &str) -> Option<PoolView> {
        let is_there = |pool: &Cow<'_, Pool>| {
            !directory.is_empty() && Path::new(&pool.spec.path) == Path::new(directory)
        };
        let pools = self.inventory.all::<Pool>().filter(is_there);
        pools.min_by_key(|pool| pool.metadata.created).map(|pool| PoolView::of(&pool))
    }

    pub(crate) fn items(&self, pool: &str) -> Result<Vec<Item<'_>>> {
        let pool = self.started_pool(pool)?;
        if pool.has_images() {
            let is_imported = |image: &Image| {
                image.spec.cloned_from.is_none() && !image.metadata.labels.contains_key(MEDIUM_LABEL)
            };
            return Ok(self
                .inventory
                .all::<Image>()
                .filter(|image| is_imported(image) && self.shows(image.spec.project.as_ref()))
                .map(Item::Image)
                .collect());
        }
        Ok(self
            .inventory
            .all::<Volume>()
            .filter(|volume| {
                volume.spec.pool == pool.target || pool.name != pool.target && stays_in_default(volume)
            })
            .filter(|volume| self.shows(Some(&volume.spec.project)) && !volume.is_unfinished_replacement())
            .map(Item::Volume)
            .collect())
    }

    /// The pool that has the volumes of the one with this name.
    pub(crate) fn target(&self, pool: &str) -> Result<Name> {
        if pool == DEFAULT_POOL { Ok(self.pool(pool)?.target) } else { Ok(pool.parse()?) }
    }

    /// Like [`Self::item`], for a client without a handle. It would take a volume whose upload has not ended for the whole file.
    pub(crate) fn finished_item(&self, pool: &str, name: &str) -> Result<Item<'_>> {
        match self.item(pool, name)? {
            Item::Volume(volume) if volume.is_unfinished_replacement() => Err(Error::new(
                NO_VOLUME,
                format_args!("the upload of storage vol '{name}' has not finished"),
            )),
            item => Ok(item),
        }
    }

    pub(crate) fn item(&self, pool: &str, name: &str) -> Result<Item<'_>> {
        let found = if pool == IMAGE_POOL {
            self.inventory
                .named::<Image>(name)
                .filter(|image| self.shows(image.spec.project.as_ref()))
                .map(Item::Image)
        } else {
            let find = |pool: &Name| self.inventory.volume_of_pool(pool, &volume_name(name).ok()?);
            let volume = self.target(pool).ok().and_then(|target| {
                let stays = |volume: &Cow<'_, Volume>| target.as_str() != pool && stays_in_default(volume);
                find(&target).or_else(|| find(&LOCAL_POOL.parse().ok()?).filter(stays))
            });
            volume.filter(|volume| self.shows(Some(&volume.spec.project))).map(Item::Volume)
        };
        found.ok_or_else(|| Error::new(NO_VOLUME, format_args!("no storage vol with matching name '{name}'")))
    }

    /// The volume for a path that a client has made of a pool's real path and a name. One of another project must not hide a host's file.
    pub(crate) fn item_in_directory(&self, path: &str) -> Option<Item<'_>> {
        let (directory, name) = path.rsplit_once('/').filter(|_| split_path(path).is_none())?;
        let pool = self.pool_in(directory).filter(|pool| self.with_real_path(&pool.name).is_some())?;
        let project = self.project().ok()?;
        self.finished_item(pool.name.as_str(), name)
            .ok()
            .filter(|item| matches!(item, Item::Volume(volume) if volume.spec.project == project))
    }

    pub(crate) fn item_at(&self, path: &str) -> Result<Item<'_>> {
        let found = split_path(path)
            .and_then(|(pool, name)| self.finished_item(pool, name).ok())
            .or_else(|| self.item_in_directory(path));
        found.ok_or_else(|| Error::new(NO_VOLUME, format_args!("no storage vol with matching path '{path}'")))
    }
}
