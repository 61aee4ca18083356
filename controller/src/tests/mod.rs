//! Tests of whole controllers, through their own port.

mod agents;
mod applying;
mod blobs;
mod bounds;
mod browsers;
mod clocks;
mod clones;
mod failover;
mod isolation;
mod libvirt;
mod lists;
mod logins;
mod notifiers;
mod objects;
mod observing;
mod parity;
mod projects;
mod rest;
mod rights;
mod standard_services;
mod stored;
mod trust;
mod upgrading;
mod watching;
