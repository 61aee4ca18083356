//! The Access service: logins, passwords, tokens, and the audit log.

use std::sync::Arc;

use dunlin_model::login::{LoginLink, RecoveryCodes};
use dunlin_model::{Fault, Invalid, Secret};
use dunlin_proto::v1::access_server::{Access, AccessServer};
use dunlin_proto::{Answered, Wire as _, read, v1};
use tonic::{Request, Response};

use super::translate::Translate as _;
use super::{MESSAGE_BYTES_MAX, admit};
use dunlin_front::caller;
use dunlin_service::calls::accounts::{self, LogIn, LogInByProvider, NewApiToken, Session, SetPassword};
use dunlin_service::calls::{Answer, CALL_DEADLINE, LoginChange, Node, Question, ask, audit_log, two_factor};
use dunlin_service::login::CodeGrant;

/// Largest request, bytes: one with an ID token that names hundreds of groups.
const REQUEST_BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Accounts {
    node: Arc<Node>,
}

pub(super) fn service(node: Arc<Node>) -> AccessServer<Accounts> {
    let server = AccessServer::new(Accounts { node });
    server.max_decoding_message_size(REQUEST_BYTES_MAX).max_encoding_message_size(MESSAGE_BYTES_MAX)
}

fn api_token(asked: v1::CreateApiTokenRequest) -> Result<NewApiToken, Invalid> {
    Ok(NewApiToken {
        user: read(asked.user, "user")?,
        roles: asked.roles.iter().map(|text| text.parse()).collect::<Result<_, Invalid>>()?,
        project: read(asked.project, "project")?,
        name: read(asked.name, "name")?,
        ttl_s: asked.ttl_s,
        token: asked.token,
    })
}

impl Accounts {
    #[tracing::instrument(skip_all)]
    fn login(&self, request: Request<v1::LoginRequest>) -> Answered<'_, v1::Session> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let v1::LoginRequest { user, password, code } = request.into_inner();
            let question =
                Question::LogIn(LogIn { user, password: Secret::new(password), code: Secret::new(code) });
            Ok(Response::new(ask::<Session>(&self.node, &call, &question).await?.translate()))
        })
    }

    fn show_provider(&self, _: Request<v1::ShowProviderRequest>) -> Answered<'_, v1::Provider> {
        Box::pin(async move {
            let known = &accounts::provider(&self.node)?.config;
            let (issuer, client_id) = (known.issuer.clone(), known.client_id.clone());
            Ok(Response::new(v1::Provider {
                issuer,
                client_id,
                scope: known.scope.clone(),
                confidential: known.client_secret_file.is_some(),
            }))
        })
    }

    #[tracing::instrument(skip_all)]
    fn login_by_provider(&self, request: Request<v1::LoginByProviderRequest>) -> Answered<'_, v1::Session> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let v1::LoginByProviderRequest { id_token, nonce, nonce_secret } = request.into_inner();
            let asked = LogInByProvider { id_token: Secret::new(id_token), nonce, nonce_secret };
            let question = Question::LogInByProvider(asked);
            Ok(Response::new(ask::<Session>(&self.node, &call, &question).await?.translate()))
        })
    }

    #[tracing::instrument(skip_all)]
    fn login_by_code(&self, request: Request<v1::LoginByCodeRequest>) -> Answered<'_, v1::Session> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let v1::LoginByCodeRequest { code, redirect_uri, code_verifier, nonce_secret } =
                request.into_inner();
            let [code, verifier, nonce_secret] = [code, code_verifier, nonce_secret].map(Secret::new);
            let grant = CodeGrant { code, redirect_uri, verifier, nonce_secret };
            Ok(Response::new(accounts::log_in_by_code(&self.node, &call, grant).await?.translate()))
        })
    }

    fn create_two_factor_key(
        &self,
        request: Request<v1::CreateTwoFactorKeyRequest>,
    ) -> Answered<'_, v1::TwoFactorKey> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            Ok(Response::new(two_factor::create_key(&self.node, &call).await?.into()))
        })
    }

    fn create_login_link(&self, request: Request<v1::NewLoginLink>) -> Answered<'_, v1::LoginLink> {
        self.change_login(request, |wire| wire.try_into().map(LoginChange::CreateLink), LoginLink::into)
    }

    fn redeem_login_link(
        &self,
        request: Request<v1::LinkRedemption>,
    ) -> Answered<'_, v1::RedeemLoginLinkResponse> {
        self.change_login(
            request,
            |wire| wire.try_into().map(LoginChange::RedeemLink),
            |()| v1::RedeemLoginLinkResponse {},
        )
    }

    fn enable_two_factor(&self, request: Request<v1::TwoFactorEnrolment>) -> Answered<'_, v1::RecoveryCodes> {
        self.change_login(
            request,
            |wire| wire.try_into().map(LoginChange::EnableTwoFactor),
            RecoveryCodes::into,
        )
    }

    fn renew_recovery_codes(
        &self,
        request: Request<v1::Reauthentication>,
    ) -> Answered<'_, v1::RecoveryCodes> {
        self.change_login(
            request,
            |wire| wire.try_into().map(LoginChange::RenewRecoveryCodes),
            RecoveryCodes::into,
        )
    }

    fn disable_two_factor(
        &self,
        request: Request<v1::Reauthentication>,
    ) -> Answered<'_, v1::DisableTwoFactorResponse> {
        self.change_login(
            request,
            |wire| wire.try_into().map(LoginChange::DisableTwoFactor),
            |()| v1::DisableTwoFactorResponse {},
        )
    }

    fn reset_two_factor(
        &self,
        request: Request<v1::ResetTwoFactorRequest>,
    ) -> Answered<'_, v1::ResetTwoFactorResponse> {
        self.change_login(
            request,
            |wire| Ok(LoginChange::ResetTwoFactor(wire.user)),
            |()| v1::ResetTwoFactorResponse {},
        )
    }

    fn change_login<In: Send + 'static, Done: TryFrom<Answer> + 'static, Out: 'static>(
        &self,
        request: Request<In>,
        parse: fn(In) -> Result<LoginChange, Invalid>,
        respond: fn(Done) -> Out,
    ) -> Answered<'_, Out> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let question = Question::ChangeLogin(parse(request.into_inner()).map_err(Fault::from)?);
            Ok(Response::new(respond(ask(&self.node, &call, &question).await?)))
        })
    }

    #[tracing::instrument(skip_all)]
    fn logout(&self, request: Request<v1::LogoutRequest>) -> Answered<'_, v1::LogoutResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            ask::<()>(&self.node, &call, &Question::LogOut).await?;
            Ok(Response::new(v1::LogoutResponse {}))
        })
    }

    #[tracing::instrument(skip_all)]
    fn show_account(&self, request: Request<v1::ShowAccountRequest>) -> Answered<'_, v1::Account> {
        Box::pin(async move {
            let known = accounts::show(&self.node, &caller(request.extensions()))?;
            let accounts::Account { name, via, groups, bound, rights, expires, must_enrol } = known;
            let expires_ms = expires.map(|expires| expires.0);
            Ok(Response::new(v1::Account {
                name,
                via,
                groups,
                bound,
                rights: rights.to_wire(),
                expires_ms,
                must_enrol,
            }))
        })
    }

    #[tracing::instrument(skip_all)]
    fn set_password(
        &self,
        request: Request<v1::SetPasswordRequest>,
    ) -> Answered<'_, v1::SetPasswordResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let v1::SetPasswordRequest { user, password, old_password } = request.into_inner();
            let asked = SetPassword {
                user,
                password: Secret::new(password),
                old_password: Secret::new(old_password),
            };
            ask::<()>(&self.node, &call, &Question::SetPassword(asked)).await?;
            Ok(Response::new(v1::SetPasswordResponse {}))
        })
    }

    #[tracing::instrument(skip_all)]
    fn create_api_token(
        &self,
        request: Request<v1::CreateApiTokenRequest>,
    ) -> Answered<'_, v1::CreateApiTokenResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let asked = api_token(request.into_inner()).map_err(Fault::from)?;
            Ok(Response::new(accounts::create_api_token(&self.node, &call, asked).await?.translate()))
        })
    }

    #[tracing::instrument(skip_all)]
    fn list_audit(&self, request: Request<v1::ListAuditRequest>) -> Answered<'_, v1::ListAuditResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let query = request.into_inner().translate();
            Ok(Response::new(audit_log::list(&self.node, &call, &query).await?.translate()))
        })
    }

    #[tracing::instrument(skip_all)]
    fn verify_audit(
        &self,
        request: Request<v1::VerifyAuditRequest>,
    ) -> Answered<'_, v1::VerifyAuditResponse> {
        Box::pin(async move {
            let call = admit(&self.node, &request, CALL_DEADLINE)?;
            let controller = request.get_ref().controller;
            Ok(Response::new(audit_log::verify(&self.node, &call, controller).await?.translate()))
        })
    }
}

impl Access for Accounts {
    dunlin_proto::rpcs! {
        login(v1::LoginRequest) -> v1::Session;
        show_provider(v1::ShowProviderRequest) -> v1::Provider;
        login_by_provider(v1::LoginByProviderRequest) -> v1::Session;
        login_by_code(v1::LoginByCodeRequest) -> v1::Session;
        create_two_factor_key(v1::CreateTwoFactorKeyRequest) -> v1::TwoFactorKey;
        create_login_link(v1::NewLoginLink) -> v1::LoginLink;
        redeem_login_link(v1::LinkRedemption) -> v1::RedeemLoginLinkResponse;
        enable_two_factor(v1::TwoFactorEnrolment) -> v1::RecoveryCodes;
        renew_recovery_codes(v1::Reauthentication) -> v1::RecoveryCodes;
        disable_two_factor(v1::Reauthentication) -> v1::DisableTwoFactorResponse;
        reset_two_factor(v1::ResetTwoFactorRequest) -> v1::ResetTwoFactorResponse;
        logout(v1::LogoutRequest) -> v1::LogoutResponse;
        show_account(v1::ShowAccountRequest) -> v1::Account;
        set_password(v1::SetPasswordRequest) -> v1::SetPasswordResponse;
        create_api_token(v1::CreateApiTokenRequest) -> v1::CreateApiTokenResponse;
        list_audit(v1::ListAuditRequest) -> v1::ListAuditResponse;
        verify_audit(v1::VerifyAuditRequest) -> v1::VerifyAuditResponse;
    }
}
