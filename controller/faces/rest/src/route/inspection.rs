//! Routes for the disks, network interfaces and logs of a host, and for the space that disks take.

use axum::http::Method;
use dunlin_model::Kind;
use dunlin_model::disk_usage::DiskUsages;
use dunlin_model::inspection::{HostDetails, HostPart};

use super::{Answers, Route, Serve, Takes, act, schema};
use crate::param::{LOG_LINES, Param};
use crate::questions::{disk_usage, inspect_host};

pub(super) fn of_hosts() -> [Route; 4] {
    let route = |part: &str, summary: &str, params: &'static [&'static Param], serve: Serve| {
        act(
            (Method::GET, &format!("/v1/hosts/{{name}}/{part}")),
            Some(Kind::Host),
            (&format!("get_host_{part}"), summary),
            params,
            (Takes::Nothing, Answers::Json(schema::<HostDetails>)),
            serve,
        )
    };
    [
        route("disks", "List a host's block devices", &[], |rest, request| {
            inspect_host(rest, request, HostPart::Disks)
        }),
        route("interfaces", "List a host's network interfaces", &[], |rest, request| {
            inspect_host(rest, request, HostPart::Interfaces)
        }),
        route("log", "Get the end of Dunlin's log on a host", &[&LOG_LINES], |rest, request| {
            inspect_host(rest, request, HostPart::Log)
        }),
        route("journal", "Get the end of a host's system journal", &[&LOG_LINES], |rest, request| {
            inspect_host(rest, request, HostPart::Journal)
        }),
    ]
}

pub(super) fn of_disks() -> [Route; 2] {
    let route = |kind, noun: &str, summary: &str, serve: Serve| {
        act(
            (Method::GET, &format!("/v1/{noun}s/{{name}}/disk-usage")),
            Some(kind),
            (&format!("get_{noun}_disk_usage"), summary),
            &[],
            (Takes::Nothing, Answers::Json(schema::<DiskUsages>)),
            serve,
        )
    };
    [
        route(Kind::Vm, "vm", "Measure the space that a VM's disks take", |rest, request| {
            disk_usage(rest, request, Kind::Vm)
        }),
        route(Kind::Volume, "volume", "Measure the space that a volume takes", |rest, request| {
            disk_usage(rest, request, Kind::Volume)
        }),
    ]
}
