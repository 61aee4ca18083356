//! Names of objects: how they are chosen, found and changed.

pub(crate) mod namespace;
pub mod near;
pub(crate) mod own_names;
pub(crate) mod vm_rename;
pub mod volume_names;
