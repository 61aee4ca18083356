//! Registers callbacks for events. As with libvirt's drivers, one for an event that is never sent is accepted.

use dunlin_libvirt_wire::calls::{
    DeregisterDomainEvent, DeregisterNetworkEvent, DeregisterPoolEvent, RegisterDomainEvent,
    RegisterNetworkEvent, RegisterPoolEvent,
};
use dunlin_model::Kind;

use crate::error::Result;
use crate::events::Subscription;
use crate::session::Session;
use crate::table::Table;

pub(super) fn add(table: &mut Table) {
    table.call(|session, call: RegisterDomainEvent| {
        register(session, (Kind::Vm, call.event, call.domain.map(|domain| domain.uuid)))
    });
    table.call(|session, call: RegisterNetworkEvent| {
        register(session, (Kind::Network, call.event, call.network.map(|network| network.uuid)))
    });
    table.call(|session, call: RegisterPoolEvent| {
        register(session, (Kind::Pool, call.event, call.pool.map(|pool| pool.uuid)))
    });
    table.local(|session, DeregisterDomainEvent { callback }| session.subscriptions.remove(callback));
    table.local(|session, DeregisterNetworkEvent { callback }| session.subscriptions.remove(callback));
    table.local(|session, DeregisterPoolEvent { callback }| session.subscriptions.remove(callback));
}

async fn register(session: Session, subscription: Subscription) -> Result<i32> {
    session.subscriptions.add(session.node(), session.call(), session.options()?, subscription).await
}
