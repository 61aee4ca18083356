//! The Identities service: issues, renews and revokes certificates, and shows and replaces the authorities.

use std::sync::Arc;

use dunlin_model::{ErrorCode, Fault, Identity, Role};
use dunlin_pki::Dialer;
use dunlin_proto::v1::identities_client::IdentitiesClient;
use dunlin_proto::v1::identities_server::{Identities, IdentitiesServer};
use dunlin_proto::{Answered, OrFault as _, Wire as _, read, v1};
use tonic::{Request, Response};

use super::admit;
use super::peers::Peers;
use super::translate::Translate as _;
use dunlin_service::caller::Peer;
use dunlin_service::calls::certificates::{self, Authorities, Credentials, Joining, Revocation, Revoked};
use dunlin_service::calls::{CALL_DEADLINE, Node, Question, ask};

/// Largest request, bytes: that of a host that joins with as many labels as are allowed. Anybody may send one.
const REQUEST_BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Holders {
    node: Arc<Node>,
}

pub(super) fn service(node: Arc<Node>) -> IdentitiesServer<Holders> {
    IdentitiesServer::new(Holders { node }).max_decoding_message_size(REQUEST_BYTES_MAX)
}

impl Holders {
    #[tracing::instrument(skip_all, fields(name = request.get_ref().name, uid = request.get_ref().host_uid))]
    fn join(&self, request: Request<v1::JoinRequest>) -> Answered<'_, v1::Credentials> {
        Box::pin(async move {
            let joining = joining(request.get_ref())?;
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let given: Credentials = ask(&self.node, &call, &Question::Join(joining)).await?;
            Ok(Response::new(given.translate()))
        })
    }

    #[tracing::instrument(skip_all)]
    fn renew(&self, request: Request<v1::RenewRequest>) -> Answered<'_, v1::Credentials> {
        Box::pin(async move {
            peer(&request)?;
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let given = certificates::renew_for(&self.node, &call, &request.get_ref().public_key).await?;
            Ok(Response::new(given.translate()))
        })
    }

    fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> Answered<'_, v1::WhoAmIResponse> {
        Box::pin(async move {
            let peer = peer(&request)?;
            Ok(Response::new(v1::WhoAmIResponse {
                identity: peer.identity.to_string(),
                serial: peer.serial,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                level: self.node.config.level.0,
                cluster_time_ms: self.node.time.now().0,
            }))
        })
    }

    #[tracing::instrument(skip_all, fields(name = request.get_ref().name))]
    fn revoke(&self, request: Request<v1::RevokeRequest>) -> Answered<'_, v1::RevokeResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let v1::RevokeRequest { role, name } = request.into_inner();
            let asked = Revocation { role: read(role, "role").map_err(Fault::from)?, name };
            let Revoked(identity) = ask(&self.node, &call, &Question::Revoke(asked)).await?;
            Ok(Response::new(v1::RevokeResponse { identity }))
        })
    }

    #[tracing::instrument(skip_all)]
    fn show_authorities(
        &self,
        request: Request<v1::ShowAuthoritiesRequest>,
    ) -> Answered<'_, v1::Authorities> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            Ok(Response::new(certificates::show(&self.node, &call).await?.translate()))
        })
    }

    #[tracing::instrument(skip_all)]
    fn rotate(&self, request: Request<v1::RotateRequest>) -> Answered<'_, v1::Authorities> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let question = Question::Rotate(request.into_inner().drop);
            let now: Authorities = ask(&self.node, &call, &question).await?;
            Ok(Response::new(now.translate()))
        })
    }
}

impl Identities for Holders {
    dunlin_proto::rpcs! {
        join(v1::JoinRequest) -> v1::Credentials;
        renew(v1::RenewRequest) -> v1::Credentials;
        who_am_i(v1::WhoAmIRequest) -> v1::WhoAmIResponse;
        revoke(v1::RevokeRequest) -> v1::RevokeResponse;
        show_authorities(v1::ShowAuthoritiesRequest) -> v1::Authorities;
        rotate(v1::RotateRequest) -> v1::Authorities;
    }
}

/// The holder of the certificate that was shown. The gate lets nobody else call the methods that need one.
fn peer<T>(request: &Request<T>) -> Result<Peer, Fault> {
    let missing = || Fault::new(ErrorCode::Unauthenticated, "no certificate was presented");
    request.extensions().get::<Peer>().cloned().ok_or_else(missing)
}

/// Reads a request to join, and refuses an invalid one before the leader is asked.
fn joining(asked: &v1::JoinRequest) -> Result<Joining, Fault> {
    let v1::JoinRequest { token, role, name, labels, host_uid, public_key, controller } = asked.clone();
    let role = Role::from_wire(role).map_err(|e| e.under("role"))?;
    Ok(Joining::read(token, (role, name, &host_uid), labels, &public_key)?.on_machine_of(controller)?)
}

/// A request to join, as the message that passes it on.
pub(super) fn request(joining: Joining) -> v1::JoinRequest {
    let Joining { token, identity, name, labels, key, controller } = joining;
    let host_uid = match &identity {
        Identity::Host(uid) => uid.to_string(),
        Identity::Controller(_) | Identity::Admin(_) => String::new(),
    };
    let (role, public_key) = (identity.role().to_wire(), key.as_bytes().to_vec());
    let controller = controller.map_or(0, |id| id.0);
    v1::JoinRequest { token, role, name, labels, host_uid, public_key, controller }
}

/// Asks the controller at `endpoint` for a certificate, before this one belongs to a cluster. `dialer` knows whom to trust.
pub async fn join_at(dialer: Dialer, endpoint: &str, joining: Joining) -> Result<Credentials, Fault> {
    let channel = Peers::new(dialer).channel(endpoint)?;
    Ok(IdentitiesClient::new(channel).join(request(joining)).await.or_fault()?.into_inner().translate())
}
