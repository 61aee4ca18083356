//! The clusters that the browser can switch to. Each has a port and so an origin of its own, which keeps the requests, the stored settings
//! and the scripts of one cluster's pages away from the others.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use dunlin_client::{ConnectOptions, Connection, Contexts};
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use super::guard::Guard;
use super::proxy::Proxy;
use super::upstream::Upstream;
use crate::verbs::Session;

pub(super) struct Clusters {
    /// One for all ports: browsers send a cookie to each port of a host.
    pub(super) guard: Guard,
    /// The contexts in alphabetical order. None if the command does not run as one of them.
    pub(super) names: Vec<String>,
    file: PathBuf,
    /// With `--port`, the other contexts get the ports after it, so that users know which to forward.
    wanted_ports: BTreeMap<String, u16>,
    served: Mutex<BTreeMap<String, (u16, Arc<Proxy>)>>,
}

impl Clusters {
    /// The server for the cluster of the command, which listens on `port`.
    pub(super) async fn first(session: &Session, guard: Guard, port: u16, is_port_fixed: bool) -> Arc<Proxy> {
        let (context, names) = contexts(session).unwrap_or_default();
        let others = names.iter().filter(|name| is_port_fixed && **name != context).cloned();
        let wanted_ports = others.zip((port..=u16::MAX).skip(1)).collect();
        let clusters = Arc::new(Self {
            guard,
            names,
            file: session.contexts.clone(),
            wanted_ports,
            served: Mutex::default(),
        });
        let Session { fleet, endpoints, own, .. } = session.clone();
        let proxy = Arc::new(Proxy {
            clusters,
            context,
            upstream: Upstream::new(Connection { fleet, endpoints, own }),
        });
        proxy.clusters.served.lock().await.insert(proxy.context.clone(), (port, Arc::clone(&proxy)));
        proxy
    }

    /// The port of a context, which is opened when it is first asked for. Fails if no controller accepts a connection.
    pub(super) async fn open(self: &Arc<Self>, name: &str) -> Result<u16, String> {
        let (port, proxy) = self.serve(name).await.map_err(|why| format!("cannot open {name}: {why}"))?;
        proxy
            .upstream
            .connect()
            .await
            .map_err(|why| format!("no controller of {name} can be reached: {why}"))?;
        Ok(port)
    }

    async fn serve(
        self: &Arc<Self>,
        name: &str,
    ) -> Result<(u16, Arc<Proxy>), Box<dyn std::error::Error + Send + Sync>> {
        let mut served = self.served.lock().await;
        if let Some(known) = served.get(name) {
            return Ok(known.clone());
        }
        let context =
            self.names.iter().find(|known| *known == name).ok_or("there is no such context")?.clone();
        let options = ConnectOptions {
            contexts: self.file.clone(),
            context: Some(context.clone()),
            ..ConnectOptions::default()
        };
        let upstream = Upstream::new(options.connect()?);
        let wanted = self.wanted_ports.get(name).copied().unwrap_or(0);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, wanted))
            .await
            .map_err(|why| format!("port {wanted}: {why}"))?;
        let port = listener.local_addr()?.port();
        let proxy = Arc::new(Proxy { clusters: Arc::clone(self), context, upstream });
        tokio::spawn(Arc::clone(&proxy).serve(listener));
        served.insert(name.to_owned(), (port, Arc::clone(&proxy)));
        Ok((port, proxy))
    }
}

/// The context of the command, and all of them. Whoever names a token or controllers does not mean to give the browser more than those.
fn contexts(session: &Session) -> Option<(String, Vec<String>)> {
    let known = Contexts::read(&session.contexts).ok()?;
    let name = session.context.clone().or(known.current)?;
    let own = known.contexts.get(&name)?;
    let is_own = own.endpoints == session.endpoints && own.token.as_ref() == session.fleet.token();
    is_own.then(|| (name, known.contexts.into_keys().collect()))
}
