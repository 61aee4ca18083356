//! Routes for actions on VMs, for unmanaged guests, for questions to guests, and for consoles.

use axum::http::Method;
use dunlin_model::Kind;
use dunlin_model::guest::{GuestFacts, MemoryRange, Program};
use dunlin_model::statistics::GuestStatistics;
use dunlin_model::vm::VmClone;

use super::{Answers, CHANGE, Route, Takes, WRITE, act, created, empty, schema};
use crate::acts::{AdoptBody, PowerBody, RestoreBody, TransferBody, UnmanagedVms};
use crate::guests::{
    AgentCommandRequest, AgentCommandResponse, Frozen, RanShown, ReadMemoryResponse, SendKeysRequest, Thawed,
};
use crate::imports::{PlanImportRequest, PlanImportResponse};
use crate::param::FOLLOW;
use crate::{acts, consoles, guests, imports};

pub(super) fn of_acts() -> Vec<Route> {
    let (post, put) = (Method::POST, Method::PUT);
    vec![
        act(
            (put, "/v1/vms/{name}/power"),
            Some(Kind::Vm),
            ("set_power", "Set the desired power state of a VM"),
            CHANGE,
            (Takes::Json(schema::<PowerBody>), Answers::Object(Kind::Vm)),
            acts::power,
        ),
        act(
            (post.clone(), "/v1/vms/{name}/restore"),
            Some(Kind::Vm),
            (
                "restore_vm",
                "Restore a VM from a backup, or make a new VM from it; its disks are written at its next start",
            ),
            WRITE,
            (Takes::Json(schema::<RestoreBody>), Answers::Object(Kind::Vm)),
            acts::restore,
        ),
        created(act(
            (post, "/v1/vms/{name}/clone"),
            Some(Kind::Vm),
            ("clone_vm", "Create a copy of a VM, with disks made from images of its disks"),
            WRITE,
            (Takes::Json(schema::<VmClone>), Answers::Object(Kind::Vm)),
            acts::clone_vm,
        )),
    ]
}

/// Routes for unmanaged guests.
pub(super) fn of_adoption() -> Vec<Route> {
    vec![
        act(
            (Method::GET, "/v1/unmanaged"),
            Some(Kind::Vm),
            ("list_unmanaged", "List the unmanaged guests on the hosts"),
            &[],
            (Takes::Nothing, Answers::Json(schema::<UnmanagedVms>)),
            acts::list_unmanaged,
        ),
        act(
            (Method::POST, "/v1/unmanaged/adopt"),
            Some(Kind::Vm),
            ("adopt_vm", "Adopt an unmanaged guest as a VM, without interrupting or moving it"),
            WRITE,
            (Takes::Json(schema::<AdoptBody>), Answers::Object(Kind::Vm)),
            acts::adopt,
        ),
        act(
            (Method::POST, "/v1/vms/{name}/release"),
            Some(Kind::Vm),
            ("release_vm", "Release an adopted VM: it becomes an unmanaged guest again"),
            WRITE,
            (Takes::Nothing, Answers::Object(Kind::Vm)),
            acts::release,
        ),
    ]
}

pub(super) fn of_transfers() -> [Route; 3] {
    let body = |kind| (Takes::Json(schema::<TransferBody>), Answers::Object(kind));
    [
        act(
            (Method::POST, "/v1/vms/{name}/transfer"),
            Some(Kind::Vm),
            ("transfer_vm", "Move a stopped VM to another project, with its volumes and snapshots"),
            WRITE,
            body(Kind::Vm),
            |rest, incoming| acts::transfer(Kind::Vm, rest, incoming),
        ),
        act(
            (Method::POST, "/v1/volumes/{name}/transfer"),
            Some(Kind::Volume),
            ("transfer_volume", "Move an unattached volume to another project"),
            WRITE,
            body(Kind::Volume),
            |rest, incoming| acts::transfer(Kind::Volume, rest, incoming),
        ),
        act(
            (Method::POST, "/v1/images/{name}/transfer"),
            Some(Kind::Image),
            ("transfer_image", "Move an image of a project to another one; the VMs that use it keep it"),
            WRITE,
            body(Kind::Image),
            |rest, incoming| acts::transfer(Kind::Image, rest, incoming),
        ),
    ]
}

pub(super) fn plan_import() -> Route {
    act(
        (Method::POST, "/v1/vm-imports/plan"),
        Some(Kind::Vm),
        ("plan_import", "Preview the VMs that another hypervisor's descriptor would create; stores nothing"),
        &[],
        (Takes::Json(schema::<PlanImportRequest>), Answers::Json(schema::<PlanImportResponse>)),
        imports::plan,
    )
}

/// Routes for questions to running guests.
pub(super) fn of_guests() -> Vec<Route> {
    let (get, post) = (Method::GET, Method::POST);
    let ask = |method, path: &str, id: &str, summary: &str, answers, serve| {
        act((method, path), Some(Kind::Vm), (id, summary), &[], (Takes::Nothing, answers), serve)
    };
    let (frozen, thawed) = (Answers::Json(schema::<Frozen>), Answers::Json(schema::<Thawed>));
    let facts = Answers::Json(schema::<GuestFacts>);
    let exec = "Run a program in a guest through its guest agent, and return its exit status and output";
    vec![
        ask(
            get.clone(),
            "/v1/vms/{name}/guest",
            "look_into_guest",
            "Get guest information from the guest agent",
            facts,
            guests::look,
        ),
        empty(
            204,
            ask(
                get,
                "/v1/vms/{name}/guest/ping",
                "ping_guest",
                "Check whether the guest agent answers",
                facts,
                guests::ping,
            ),
        ),
        ask(
            post.clone(),
            "/v1/vms/{name}/guest/freeze",
            "freeze_guest",
            "Freeze a guest's file systems for up to one minute",
            frozen,
            guests::freeze,
        ),
        ask(
            post.clone(),
            "/v1/vms/{name}/guest/thaw",
            "thaw_guest",
            "Thaw the file systems of a guest",
            thawed,
            guests::thaw,
        ),
        act(
            (post.clone(), "/v1/vms/{name}/guest/exec"),
            Some(Kind::Vm),
            ("run_in_guest", exec),
            &[],
            (Takes::Json(schema::<Program>), Answers::Json(schema::<RanShown>)),
            guests::run,
        ),
        act(
            (post, "/v1/vms/{name}/guest/command"),
            Some(Kind::Vm),
            ("send_agent_command", "Pass a command to the guest agent"),
            &[],
            (Takes::Json(schema::<AgentCommandRequest>), Answers::Json(schema::<AgentCommandResponse>)),
            guests::command,
        ),
    ]
}

/// Requests that need no guest agent.
pub(super) fn of_hardware() -> Vec<Route> {
    let route = |target, about, bodies, serve| act(target, Some(Kind::Vm), about, &[], bodies, serve);
    vec![
        route(
            (Method::GET, "/v1/vms/{name}/screenshot"),
            ("take_screenshot", "Take a screenshot of a guest's display"),
            (Takes::Nothing, Answers::Picture),
            guests::screenshot,
        ),
        route(
            (Method::GET, "/v1/vms/{name}/counters"),
            ("read_counters", "Read the counters of each vCPU, disk and NIC"),
            (Takes::Nothing, Answers::Json(schema::<GuestStatistics>)),
            guests::counters,
        ),
        route(
            (Method::POST, "/v1/vms/{name}/read-memory"),
            ("read_memory", "Read a part of a guest's memory"),
            (Takes::Json(schema::<MemoryRange>), Answers::Json(schema::<ReadMemoryResponse>)),
            guests::read_memory,
        ),
        empty(
            204,
            route(
                (Method::POST, "/v1/vms/{name}/keys"),
                ("send_keys", "Press keys on a guest's keyboard"),
                (Takes::Json(schema::<SendKeysRequest>), Answers::Nothing),
                guests::send_keys,
            ),
        ),
    ]
}

pub(super) fn of_consoles() -> Vec<Route> {
    let get = |path, about, params, serve| {
        act((Method::GET, path), Some(Kind::Vm), about, params, (Takes::Nothing, Answers::Bytes), serve)
    };
    let serial = ("open_serial_console", "Open a websocket to the serial console");
    let display = ("open_display", "Open a websocket that carries a VNC connection to the display");
    let ssh =
        ("open_ssh", "Open a websocket that carries a connection to TCP port 22 of a guest on an overlay");
    vec![
        empty(101, get("/v1/vms/{name}/console", serial, &[], consoles::serial)),
        empty(101, get("/v1/vms/{name}/display", display, &[], consoles::display)),
        empty(101, get("/v1/vms/{name}/ssh", ssh, &[], consoles::ssh)),
        get(
            "/v1/vms/{name}/log",
            ("read_serial_log", "Read the output of the serial console"),
            &[&FOLLOW],
            consoles::log,
        ),
    ]
}

pub(super) fn domain_xml() -> Route {
    act(
        (Method::GET, "/v1/vms/{name}/xml"),
        Some(Kind::Vm),
        ("get_vm_xml", "Get a VM as libvirt domain XML"),
        &[],
        (Takes::Nothing, Answers::Xml),
        crate::objects::domain_xml,
    )
}
