//! Tests of whole controllers, through their own port.

mod agents;
mod applying;
mod blobs;
mod bounds;
mod clocks;
mod clones;
mod failover;
mod objects;
mod observing;
mod projects;
mod rest;
mod rights;
mod stored;
mod trust;
mod upgrading;
mod watching;
