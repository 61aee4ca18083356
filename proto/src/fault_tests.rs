//! Tests of the conversion between faults and gRPC statuses.

use dunlin_model::fault::Details;
use dunlin_model::meta::{Metadata, Resource};
use dunlin_model::vm::{Vm, VmSpec, VmStatus, Vnc};
use dunlin_model::{ErrorCode, Generation, Invalid, Object, Revision, Secret, Timestamp, VmId};
use tonic::{Code, Status};
use uuid::Uuid;

use super::*;

fn vm() -> Vm {
    let vnc = Vnc { password: Some(Secret::new("geheim")), ..Vnc::default() };
    Resource {
        metadata: Metadata {
            name: "web".parse().unwrap(),
            uid: VmId(Uuid::from_u128(1)),
            labels: [("tier".to_owned(), "front".to_owned())].into(),
            generation: Generation(2),
            revision: Revision(7),
            created: Timestamp(1_795_000_000_000),
        },
        spec: VmSpec { vnc: Some(vnc), ..VmSpec::new(512) }.into(),
        status: VmStatus::default(),
    }
}

/// Every error code is read back from a status, and has the exit status that was published.
#[test]
fn every_code_survives_a_status_and_keeps_its_exit_status() {
    let golden = [
        ("invalid_argument", 2),
        ("not_found", 3),
        ("already_exists", 4),
        ("stale_revision", 4),
        ("wrong_state", 5),
        ("in_use", 5),
        ("no_capacity", 6),
        ("unauthenticated", 7),
        ("forbidden", 16),
        ("quota_exceeded", 14),
        ("too_many_attempts", 15),
        ("unsupported", 8),
        ("key_reused", 2),
        ("compacted", 9),
        ("field_conflict", 4),
        ("too_large", 2),
        ("too_many", 10),
        ("overloaded", 10),
        ("not_leader", 10),
        ("unavailable", 10),
        ("deadline", 11),
        ("internal", 70),
    ];
    let now: Vec<_> = ErrorCode::ALL.iter().map(|code| (code.as_str(), code.exit())).collect();
    assert_eq!(now, golden);
    for code in ErrorCode::ALL {
        let fault = Fault::new(*code, "Kein Platz für „web“");
        let status = fault.clone().into_status();
        assert_eq!(status.code(), Code::from_i32(code.grpc()));
        assert_ne!(status.code(), Code::Unknown, "{code} has a gRPC code");
        assert_eq!(Fault::from_status(&status), fault);
        assert_eq!(Fault::from(v1::Failure::from(fault.clone())), fault);
    }
}

/// With a stale revision, the client gets the current object without its secrets.
#[test]
fn the_current_object_travels_without_its_secrets() {
    let fault = Fault::new(ErrorCode::StaleRevision, "web is at revision 7").with_current(vm().into());
    let back = Fault::from_status(&fault.clone().into_status());
    assert_eq!(back, fault);
    assert_eq!(Fault::from(v1::Failure::from(fault.clone())), fault);
    let Some(Object::Vm(current)) = back.current.map(|object| *object) else { panic!("no VM came back") };
    assert_eq!(current.metadata.revision, Revision(7));
    assert_eq!(current.spec.vnc.as_ref().unwrap().password.as_ref().unwrap().expose(), Secret::REDACTED);
}

/// A message or object that would not fit into HTTP/2 headers is cut at a character boundary, or left out.
#[test]
fn a_fault_stays_within_the_headers() {
    let mut big = vm();
    big.metadata.labels = (0..64).map(|i| (format!("label-{i}"), "x".repeat(200))).collect();
    let fault = Fault::new(ErrorCode::StaleRevision, "ö".repeat(9000)).with_current(big.into());
    let back = Fault::from_status(&fault.into_status());
    assert_eq!(back.code, ErrorCode::StaleRevision);
    assert_eq!(back.current, None);
    assert_eq!(back.message, "ö".repeat(MESSAGE_BYTES_MAX / 2));
}

/// A status that Dunlin did not create becomes unavailable, deadline or internal.
#[test]
fn foreign_statuses_fall_into_three_codes() {
    let broken = std::io::Error::other("connection reset");
    let table = [
        (Status::unavailable("x"), ErrorCode::Unavailable),
        (Status::cancelled("x"), ErrorCode::Unavailable),
        (Status::deadline_exceeded("x"), ErrorCode::Deadline),
        (Status::from_error(Box::new(broken)), ErrorCode::Unavailable),
        (Status::unknown("x"), ErrorCode::Internal),
        (Status::internal("x"), ErrorCode::Internal),
        (Status::unimplemented("x"), ErrorCode::Internal),
    ];
    for (status, code) in table {
        assert_eq!(Fault::from_status(&status).code, code, "{status:?}");
    }
}

/// A refused connection gives the error `unavailable`, with the reason in its message.
#[tokio::test]
async fn a_refused_connection_is_unavailable() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap();
    let fault = endpoint.connect().await.or_fault().unwrap_err();
    assert_eq!(fault.code, ErrorCode::Unavailable);
    assert!(fault.message.contains("refused"), "{fault}");
    let mut client = v1::fleet_client::FleetClient::new(endpoint.connect_lazy());
    let fault = client.get(v1::GetRequest::default()).await.or_fault().unwrap_err();
    assert_eq!(fault.code, ErrorCode::Unavailable);
}

#[test]
fn details_travel_beside_the_message() {
    let details = Details {
        object: Some(dunlin_model::fault::ObjectName {
            kind: dunlin_model::Kind::SecurityGroup,
            name: "www".into(),
        }),
        field: Some("spec.nics[0].groups".into()),
        allowed: Some("web".into()),
        near: vec!["web".into()],
        reason: Some(dunlin_model::fault::ErrorReason::PendingChange),
        hint: Some("try web".into()),
    };
    for details in [details, Details::default()] {
        let fault = Fault {
            details: Box::new(details),
            ..Fault::new(ErrorCode::InvalidArgument, "a: b; allowed: c")
        };
        assert_eq!(Fault::from_status(&fault.clone().into_status()), fault);
        assert_eq!(Fault::from(v1::Failure::from(fault.clone())), fault);
    }
}

#[test]
fn the_details_of_an_older_release_are_read_from_its_message() {
    let over_the_wire = |fault: Fault| *Fault::from(v1::Failure { details: None, ..fault.into() }).details;
    let invalid = Invalid::new(
        "spec.disks[0].bus",
        "\"x\": is not known; allowed: never",
        "virtio, sata; did you mean a: b",
    );
    let details = over_the_wire(invalid.clone().into());
    assert_eq!(details.field, Some(invalid.field));
    assert_eq!(details.allowed, Some(invalid.allowed));
    let near = Fault::new(ErrorCode::NotFound, "no vm is called \"wbe\"; did you mean web, web-1?");
    assert!(over_the_wire(near.clone()).names(dunlin_model::Kind::Vm, "wbe"));
    assert_eq!(over_the_wire(near).near, ["web", "web-1"]);
    let plain = Fault::new(ErrorCode::Internal, "a: b; allowed: c");
    assert_eq!(over_the_wire(plain), Details::default());
    let status = Fault::new(ErrorCode::Overloaded, "later").into_status();
    assert_eq!(status.metadata().get("grpc-retry-pushback-ms").unwrap(), "1000");
}
