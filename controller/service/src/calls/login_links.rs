//! Links with which a user sets a password, or the first admin creates an account.
//!
//! A link begins no session: its user logs in afterwards, with the second factor if there is one. The token is in the fragment, which
//! browsers do not send, so it is in no log of a proxy.

use std::ops::RangeInclusive;

use dunlin_model::invalid::in_range;
use dunlin_model::login::{LinkRedemption, LoginLink, NewLoginLink};
use dunlin_model::{Fault, Secret, Timestamp, UserId};
use dunlin_state::command::{LoginWrite, PendingLink, RightsWrite};
use dunlin_state::{State, Write};

use super::node::Node;
use super::{access, commit, credentials, join_tokens};
use crate::audit::Entry;
use crate::caller::Caller;
use crate::login::refuse_trivial;
use crate::{clock, fault, mint};

/// Default life of a link, s: its user may read the message tomorrow.
const USER_TTL_S: u64 = 86_400;
/// The same for the first admin. It is short, because the output of `init` may end up in a log.
const FIRST_ADMIN_TTL_S: u64 = 3_600;
/// Shortest and longest life of a link, s: up to a week.
const TTL_S: RangeInclusive<u64> = 1..=7 * 86_400;

pub(super) async fn create(node: &Node, caller: &Caller, request: &NewLoginLink) -> Result<LoginLink, Fault> {
    let user = request.user.as_ref();
    if user.is_none() {
        access::authorise_all(node, caller, &node.replica.read(), "create", "the link of the first admin")?;
    }
    let ttl_s = request.ttl_s.unwrap_or(if user.is_some() { USER_TTL_S } else { FIRST_ADMIN_TTL_S });
    in_range("ttl_s", ttl_s, TTL_S)?;
    let (token, authority) = (mint::secret(), join_tokens::authority_fingerprint(node)?);
    let write = |state: &State| {
        let user = user
            .map(|name| credentials::other_user(node, caller, state, name.as_str(), "dunlin user passwd"));
        let link =
            PendingLink { user: user.transpose()?, expires: Timestamp(node.time.now().0 + ttl_s * 1_000) };
        let sha256 = Secret::new(mint::sha256_hex(&token));
        Ok(Write::Rights(RightsWrite::Login(LoginWrite::CreateLink { sha256, link })))
    };
    commit::commit(node, caller, mint::secret(), false, write).await?;
    let user = user.map(|name| format!("user={name}&")).unwrap_or_default();
    let url = format!("{}/welcome#{user}token={token}&ca={authority}", node.config.api_endpoint);
    Ok(LoginLink { url: Secret::new(url), expires: Timestamp(clock::now().0 + ttl_s * 1_000) })
}

pub(super) async fn redeem(node: &Node, caller: &Caller, request: &LinkRedemption) -> Result<(), Fault> {
    let LinkRedemption { token, user, password } = request;
    let sha256 = Secret::new(mint::sha256_hex(token.expose()));
    let entry = Entry::of(caller, "set_password").about("User", user.as_str(), None);
    // Checked here as well as in `apply`, so that strangers cause neither a hash nor a write.
    let link = node.replica.read().login_link(&sha256, user, node.time.now());
    link.map_err(|rejected| access::refuse(node, entry.clone(), fault::rejected(rejected)))?;
    refuse_trivial(password.expose(), user.as_str())?;
    let password = node.passwords.hash(password.clone()).await?;
    let write = LoginWrite::RedeemLink { sha256, uid: UserId(mint::uuid()), name: user.clone(), password };
    credentials::write(node, Entry { who: user.to_string(), ..entry }, write).await?;
    // Whoever has forgotten a password has probably tried a few.
    node.attempts.succeeded(user.as_str(), &caller.from);
    Ok(())
}
