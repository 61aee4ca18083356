//! Defines, starts, stops and undefines networks and pools, for which libvirt has the same rules. See [`crate::activation`].

use std::borrow::Cow;

use dunlin_libvirt_wire::fault::INTERNAL_ERROR;
use dunlin_model::{Kind, Labels, Name, Object};
use dunlin_service::calls::writes::{Ask, Patched};
use uuid::Uuid;

use crate::activation::{Activation, Phase};
use crate::error::{Error, Result};
use crate::session::Session;
use crate::view::View;

/// A network or a pool.
pub(super) trait Definable: Clone + PartialEq + Into<Object> + Send + Sync + 'static {
    const KIND: Kind;
    /// What libvirt's messages call it.
    const NOUN: &'static str;

    /// Those that a document of this connection can redefine.
    fn redefinable<'v>(view: &'v View<'_>) -> impl Iterator<Item = Cow<'v, Self>>;

    /// Its name, uid and labels.
    fn identity(&self) -> (&Name, Uuid, &Labels);

    fn labels_mut(&mut self) -> &mut Labels;

    /// Does the pool have data, or the network a running guest?
    fn is_used(&self, view: &View<'_>) -> bool;

    /// This object with the settings of a new document.
    fn redefined(&self, document: Self) -> Result<Self>;

    fn activation(&self, view: &View<'_>) -> Activation {
        Activation::of(self.identity().2).after_use(|| self.is_used(view))
    }

    /// The UUID by which clients know it.
    fn uuid(&self) -> Uuid {
        let (_, uid, labels) = self.identity();
        Activation::of(labels).uuid.unwrap_or(uid)
    }
}

/// What a call does with its document.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// `DefineXML`: the object becomes persistent.
    Define,
    /// `CreateXML`: it becomes active.
    Create,
}

/// Creates or redefines the object of a document, and returns the UUID for its handle. A redefinition takes effect at once.
pub(super) async fn define<T: Definable>(
    session: &Session,
    mut document: T,
    uuid: Option<Uuid>,
    mode: Mode,
) -> Result<Uuid> {
    let view = session.view()?;
    // Release 0.4 ignored the UUID, so a script may have copied it from another object.
    let uuid = uuid.filter(|_| view.inventory.is_strict());
    let Some(stored) = find_stored::<T>(&view, document.identity().0, uuid)? else {
        let (phase, autostart) = match mode {
            Mode::Create => (Phase::Transient, false),
            Mode::Define if view.inventory.is_strict() => (Phase::Defined, false),
            Mode::Define => (Phase::Active, true),
        };
        Activation { phase, autostart, uuid }.store(document.labels_mut());
        let uid = session.write(Ask::Create(document.into())).await?.uid();
        return Ok(uuid.unwrap_or(uid));
    };
    let activation = stored.activation(&view);
    let phase = match (mode, activation.phase) {
        (Mode::Create, _) if activation.is_active() => {
            return Err(wrong_state(&*stored, "is already active"));
        }
        (Mode::Create, _) | (Mode::Define, Phase::Transient) => Phase::Active,
        (Mode::Define, phase) => phase,
    };
    let mut after = stored.redefined(document)?;
    Activation { phase, ..activation }.store(after.labels_mut());
    if after != *stored {
        session.write(patch(&*stored, after)).await?;
    }
    Ok(stored.uuid())
}

/// The object that a document redefines. Its name must match, and its UUID too if the document has one.
pub(super) fn find_stored<T: Definable>(
    view: &View<'_>,
    name: &Name,
    uuid: Option<Uuid>,
) -> Result<Option<Box<T>>> {
    let conflict = |other: &T, problem: &str| {
        Error::failed(format_args!(
            "{} '{}' {problem} with uuid {}",
            T::NOUN,
            other.identity().0,
            other.uuid()
        ))
    };
    let Some(stored) = T::redefinable(view).find(|stored| stored.identity().0 == name) else {
        let other = T::redefinable(view).find(|other| Some(other.uuid()) == uuid);
        return other.map_or(Ok(None), |other| Err(conflict(&other, "is already defined")));
    };
    // Release 0.4 did not keep the UUID of a document, which must still redefine its object.
    let is_older = Activation::of(stored.identity().2) == Activation::ALWAYS_ON;
    if uuid.is_some_and(|uuid| uuid != stored.uuid()) && !is_older {
        return Err(conflict(&stored, "already exists"));
    }
    Ok(Some(Box::new(stored.into_owned())))
}

/// Succeeds for an active object too, as in release 0.4.
pub(super) async fn start<T: Definable>(session: &Session, object: &T) -> Result<()> {
    let stored = Activation::of(object.identity().2);
    if stored.is_active() {
        return Ok(());
    }
    store(session, object, Activation { phase: Phase::Active, ..stored }).await
}

/// Starts an inactive object. A strict cluster refuses one that was stopped.
pub(super) async fn start_for_use<T: Definable>(session: &Session, object: &T) -> Result<()> {
    let stored = Activation::of(object.identity().2);
    match stored.phase {
        Phase::Stopped if session.inventory()?.is_strict() => {
            return Err(wrong_state(object, "is not active"));
        }
        // If the caller may not change the object, it counts as active while it is used.
        Phase::Defined | Phase::Stopped => {
            drop(store(session, object, Activation { phase: Phase::Active, ..stored }).await);
        }
        Phase::Active | Phase::Transient => {}
    }
    Ok(())
}

pub(super) async fn destroy<T: Definable>(session: &Session, object: &T) -> Result<()> {
    let view = session.view()?;
    let activation = object.activation(&view);
    match activation.phase {
        Phase::Defined | Phase::Stopped if view.inventory.is_strict() => {
            Err(wrong_state(object, "is not active"))
        }
        Phase::Transient => session.delete(T::KIND, object.identity().1).await,
        // libvirt would disconnect the guests. It leaves them their disks in a pool.
        _ if T::KIND == Kind::Network && object.is_used(&view) => {
            Err(wrong_state(object, "is in use by running domains"))
        }
        _ => store(session, object, Activation { phase: Phase::Stopped, ..activation }).await,
    }
}

/// Deletes an active object too, as in release 0.4, unless it is in use.
pub(super) async fn undefine<T: Definable>(session: &Session, object: &T) -> Result<()> {
    let stored = Activation::of(object.identity().2);
    match stored.phase {
        Phase::Transient => Err(wrong_state(object, "is transient, and cannot be undefined")),
        _ => session.delete(T::KIND, object.identity().1).await,
    }
}

pub(super) async fn set_autostart<T: Definable>(
    session: &Session,
    object: &T,
    autostart: bool,
) -> Result<()> {
    let stored = Activation::of(object.identity().2);
    match (stored.is_persistent(), T::KIND) {
        (false, Kind::Pool) => Err(Error::new(INTERNAL_ERROR, "pool has no config file")),
        (false, _) => Err(Error::wrong_state("cannot set autostart for transient network")),
        _ if stored.autostart == autostart => Ok(()),
        _ => store(session, object, Activation { autostart, ..stored }).await,
    }
}

async fn store<T: Definable>(session: &Session, object: &T, activation: Activation) -> Result<()> {
    let mut after = object.clone();
    activation.store(after.labels_mut());
    session.write(patch(object, after)).await?;
    Ok(())
}

pub(super) fn patch<T: Definable>(before: &T, after: T) -> Ask {
    Ask::Patch(Patched::between(&before.clone().into(), &after.into()))
}

fn wrong_state<T: Definable>(object: &T, problem: &str) -> Error {
    Error::wrong_state(format_args!("{} '{}' {problem}", T::NOUN, object.identity().0))
}
