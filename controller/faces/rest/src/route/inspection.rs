//! Routes for the disks, network interfaces and logs of a host.

use axum::http::Method;
use dunlin_model::Kind;
use dunlin_model::inspection::{HostDetails, HostPart};

use super::{Answers, Route, Serve, Takes, act, schema};
use crate::param::{LOG_LINES, Param};
use crate::questions::inspect_host;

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
