//! Names of objects: how they are chosen and found.

pub(crate) mod namespace;
pub mod near;
pub(crate) mod own_names;
pub mod volume_names;
