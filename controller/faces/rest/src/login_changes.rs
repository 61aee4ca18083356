//! Login links and two-factor login.

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use dunlin_service::calls::{Answer, CALL_DEADLINE, LoginChange, Question, ask, two_factor};

use super::incoming::Incoming;
use super::problem::Refused;
use super::{Rest, Served, json};

pub(super) fn create_two_factor_key(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move {
        let call = incoming.call(&rest.node, CALL_DEADLINE)?;
        Ok(json(StatusCode::OK, &two_factor::create_key(&rest.node, &call).await?))
    })
}

pub(super) fn create_login_link(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move { serve(rest, LoginChange::CreateLink(incoming.body().await?), incoming).await })
}

pub(super) fn redeem_login_link(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move { serve(rest, LoginChange::RedeemLink(incoming.body().await?), incoming).await })
}

pub(super) fn enable_two_factor(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(async move { serve(rest, LoginChange::EnableTwoFactor(incoming.body().await?), incoming).await })
}

pub(super) fn renew_recovery_codes(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(
        async move { serve(rest, LoginChange::RenewRecoveryCodes(incoming.body().await?), incoming).await },
    )
}

pub(super) fn disable_two_factor(rest: &Rest, mut incoming: Incoming) -> Served<'_> {
    Box::pin(
        async move { serve(rest, LoginChange::DisableTwoFactor(incoming.body().await?), incoming).await },
    )
}

pub(super) fn reset_two_factor(rest: &Rest, incoming: Incoming) -> Served<'_> {
    Box::pin(serve(rest, LoginChange::ResetTwoFactor(incoming.name()), incoming))
}

async fn serve(rest: &Rest, change: LoginChange, mut incoming: Incoming) -> Result<Response, Refused> {
    let call = incoming.call(&rest.node, CALL_DEADLINE)?;
    Ok(match ask(&rest.node, &call, &Question::ChangeLogin(change)).await? {
        Answer::LoginLink(link) => json(StatusCode::OK, &link),
        Answer::RecoveryCodes(codes) => json(StatusCode::OK, &codes),
        _ => StatusCode::NO_CONTENT.into_response(),
    })
}
