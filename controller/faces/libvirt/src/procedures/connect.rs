//! Opens a connection, and logs its client in with SASL PLAIN (RFC 4616).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use dunlin_libvirt_wire::FEATURE_DUNLIN;
use dunlin_libvirt_wire::calls::{
    AuthList, AuthSaslInit, AuthSaslStart, ConnectClose, ConnectGetUri, ConnectIsSecure, ConnectOpen,
    ConnectRegisterCloseCallback, ConnectSupportsFeature, ConnectUnregisterCloseCallback, SaslStep,
};
use dunlin_libvirt_wire::fault::AUTH_FAILED;
use dunlin_libvirt_wire::xdr::{Chars, List};
use dunlin_model::project::Project;
use dunlin_model::{Kind, Level, Secret};
use dunlin_service::calls::accounts::{self, LogIn, TOKEN_PREFIX};
use dunlin_service::calls::callers::{self, Shown};
use dunlin_service::calls::inventory::{self, Inventory};
use dunlin_service::calls::{Question, ask};

use crate::error::{Error, Result};
use crate::options::Options;
use crate::session::{Login, Session};
use crate::table::Table;
use crate::view::View;

const AUTH_NONE: i32 = 0;
const AUTH_SASL: i32 = 1;
/// The only mechanism: the others need the password, of which the cluster has only a hash.
const PLAIN: &str = "PLAIN";
const READ_ONLY: u32 = 1;

const FD_PASSING: i32 = 8;
const KEEPALIVE: i32 = 10;
/// Migration (peer to peer, version 3, with parameters), strings in parameters, and callbacks for events and for closing.
/// Direct migration is left out: with it, virsh drops the destination that its user has named.
const FEATURES: [i32; 7] = [4, 6, 13, 9, 14, 15, FEATURE_DUNLIN];

pub(super) fn add(table: &mut Table) {
    table.local(|session, _: AuthList| {
        Ok(List(vec![if session.caller().is_ok() { AUTH_NONE } else { AUTH_SASL }]))
    });
    table.local(|_, _: AuthSaslInit| Ok(PLAIN.to_owned()));
    table.call(log_in);
    table.local(|session, ConnectSupportsFeature { feature }| Ok(supports(session, feature).into()));
    table.call(open);
    table.local(|_, _: ConnectClose| Ok(()));
    table.local(|_, _: ConnectIsSecure| Ok(1));
    table.local(|_, _: ConnectGetUri| Ok("qemu:///system".to_owned()));
    // These are for the end of a daemon's own connection to a hypervisor. Clients notice the end of this one themselves.
    table.local(|_, _: ConnectRegisterCloseCallback| Ok(()));
    table.local(|_, _: ConnectUnregisterCloseCallback| Ok(()));
}

fn supports(session: &Session, feature: i32) -> bool {
    match feature {
        KEEPALIVE => {
            session.answers_pings.store(true, Ordering::Relaxed);
            true
        }
        FD_PASSING => session.client.takes_fds,
        _ => FEATURES.contains(&feature),
    }
}

/// The password may be a token. Then the name of the user does not matter. Users with a second factor need one: SASL PLAIN has no
/// place for a code.
async fn log_in(session: Session, call: AuthSaslStart) -> Result<SaslStep> {
    let refused = || Error::new(AUTH_FAILED, "one login with SASL PLAIN is expected");
    let message = String::from_utf8(call.data.0)
        .ok()
        .filter(|_| call.mechanism == PLAIN && session.caller().is_err())
        .ok_or_else(refused)?;
    let [_, user, password] = message.split('\0').collect::<Vec<_>>()[..] else { return Err(refused()) };
    let is_by_password = !password.starts_with(TOKEN_PREFIX);
    let token = if is_by_password {
        let question = Question::LogIn(LogIn {
            user: user.to_owned(),
            password: Secret::new(password),
            code: Secret::default(),
        });
        ask::<accounts::Session>(session.node(), &session.call(), &question).await?.token
    } else {
        password.to_owned()
    };
    let shown = Shown {
        peer: None,
        address: session.client.address.to_string(),
        bearer: Some(Secret::new(token)),
        tried: true,
        correlation: None,
    };
    let caller = Arc::new(callers::recognise(session.node(), shown).await);
    // Refuses an unknown token, with a line in the audit log.
    Inventory::read(session.node(), &caller)?;
    session.login.set(Login { caller, is_by_password }).map_err(|_| refused())?;
    Ok(SaslStep { complete: 1, nil: 1, data: Chars(Vec::new()) })
}

/// Ends the session of a login by password. Otherwise a loop of virsh commands would push out the user's other sessions.
pub(crate) async fn log_out(session: &Session) {
    if session.login.get().is_some_and(|login| login.is_by_password) && !session.node().closing.is_cancelled()
    {
        // If this fails, the token expires.
        let _ = Box::pin(ask::<()>(session.node(), &session.call(), &Question::LogOut)).await;
    }
}

async fn open(session: Session, call: ConnectOpen) -> Result<()> {
    let options = Options {
        is_read_only: call.flags & READ_ONLY != 0,
        ..Options::parse(&call.name.unwrap_or_default())?
    };
    inventory::catch_up(session.node(), &session.call()).await?;
    let inventory = session.inventory()?;
    if let Some(refusal) = Level::LIBVIRT.refusal(inventory.level()) {
        return Err(Error::wrong_state(refusal));
    }
    let view = View { inventory, options: &options };
    let missing = [
        (
            "project",
            options.project.as_ref().filter(|name| {
                view.inventory.sees_any(Kind::Project)
                    && view.inventory.named::<Project>(name.as_str()).is_none()
            }),
        ),
        ("host", options.host.as_ref().filter(|name| !view.inventory.has_host(name))),
        ("pool", options.pool.as_ref().filter(|name| view.pool(name.as_str()).is_err())),
    ];
    if let Some((key, name)) = missing.into_iter().find_map(|(key, name)| Some((key, name?))) {
        return Err(Error::argument(format_args!("?{key}: no {key} is called '{name}'")));
    }
    let mut caller = Arc::clone(session.caller()?);
    Arc::make_mut(&mut caller).project = options.project.clone().or_else(|| caller.project.clone());
    session.opened.set(options).map_err(|_| Error::protocol("connection already open"))?;
    session.in_project.get_or_init(|| caller);
    Ok(())
}
