//! `libvirt`: the URI at which libvirt's clients reach the cluster, and the tunnel behind one kind of URI.

use std::cell::Cell;
use std::fs::Permissions;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use dunlin_client::Contexts;
use dunlin_model::fnv::Fnv;
use dunlin_model::{Invalid, Name};
use dunlin_pki::write_private;
use dunlin_proto::v1;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::vm::display;
use super::{Session, unless_older};
use crate::args::Format;
use crate::failure::Failure;
use crate::output;

/// What is escaped of a path in a URI.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_');
/// Chunks on their way into the tunnel: one is read while another is sent.
const CHUNKS_IN_FLIGHT: usize = 2;

#[derive(Debug, Subcommand)]
pub enum LibvirtVerb {
    /// Print a URI that works on this machine with the current context, and write the files that it needs
    ///
    /// For example: export LIBVIRT_DEFAULT_URI=$(dunlin libvirt uri)
    Uri(UriArgs),
    /// Connect standard input and output to a controller; libvirt runs this for a qemu+ext URI
    #[command(hide = true)]
    Tunnel,
}

#[derive(Debug, Args)]
pub struct UriArgs {
    /// Show only this project, and create VMs and volumes in it
    #[arg(long)]
    project: Option<Name>,
    /// List only VMs on this host, and pin new ones to it
    #[arg(long)]
    host: Option<Name>,
    /// Storage pool to use as libvirt's `default` pool [default: a shared one, otherwise local]
    #[arg(long)]
    pool: Option<Name>,
    /// How clients connect [default: tls if the context has a certificate and the controller has a libvirt port, otherwise ext]
    #[arg(long, value_enum)]
    transport: Option<Transport>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Transport {
    /// Directly to one controller, which needs --libvirt-listen
    Tls,
    /// Through this program to any controller, on the API port
    Ext,
    /// Through a local controller's socket, as root
    Unix,
    /// Through a controller's socket over SSH, as root
    Ssh,
}

pub(super) async fn run(session: &Session, verb: LibvirtVerb) -> Result<(), Failure> {
    let LibvirtVerb::Uri(args) = verb else { return tunnel(session).await };
    let uri = uri(session, &args).await?;
    match session.format {
        Format::Json | Format::Yaml => output::value(session.format, &json!({"uri": uri})),
        Format::Table | Format::Wide => output::line(&uri),
    }
}

async fn uri(session: &Session, args: &UriArgs) -> Result<String, Failure> {
    let older = |status| unless_older(status, "serve libvirt clients");
    let v1::Listeners { host, tls_port, socket } = session
        .fleet
        .libvirt(async |mut client| client.get_listeners(v1::GetListenersRequest {}).await.map_err(older))
        .await?;
    let (host, socket) =
        (if host.contains(':') { format!("[{host}]") } else { host }, escaped(Path::new(&socket)));
    // With TLS a token needs SASL, which programs that open a connection without callbacks cannot use.
    let has_certificate = session.own.is_some() && session.fleet.token().is_none();
    let usual = if has_certificate && tls_port.is_some() { Transport::Tls } else { Transport::Ext };
    let mut uri = match args.transport.unwrap_or(usual) {
        Transport::Tls => {
            let port = tls_port.ok_or_else(|| {
                Invalid::new(
                    "--transport",
                    "the controller was started without --libvirt-listen",
                    "ext, unix or ssh",
                )
            })?;
            format!("qemu+tls://{host}:{port}/system?{}", write_credentials(session)?)
        }
        Transport::Ext => format!("qemu+ext://{host}/system?command={}", escaped(&write_script(session)?)),
        // With `+unix`, virt-manager would take the controller for remote, and open no display.
        Transport::Unix => format!("qemu:///system?socket={socket}"),
        Transport::Ssh => format!("qemu+ssh://root@{host}/system?socket={socket}&proxy=netcat"),
    };
    let project = args.project.as_ref().or(session.fleet.project()).cloned();
    for (key, value) in [("project", &project), ("host", &args.host), ("pool", &args.pool)] {
        uri.extend(value.iter().map(|value| format!("&{key}={value}")));
    }
    Ok(uri)
}

fn escaped(path: &Path) -> String {
    percent_encode(path.as_os_str().as_encoded_bytes(), RESERVED).to_string()
}

fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(Failure::io(format!("finding {}", path.display())))
}

/// Makes a private folder beside the contexts. Each identity has its own, so that no URI comes to mean another one.
fn folder(session: &Session, identity: &str) -> Result<PathBuf, Failure> {
    let folder = absolute(&session.contexts)?
        .with_file_name("libvirt")
        .join(format!("{:016x}", Fnv::of(identity.as_bytes())));
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder);
    made.map_err(Failure::io(format!("creating {}", folder.display())))?;
    Ok(folder)
}

/// Gives the files of the context the names that libvirt looks for, and returns the parameters of the URI. They are links, so that a
/// renewed certificate is used at once.
fn write_credentials(session: &Session) -> Result<String, Failure> {
    let (_, files) = session.own.as_ref().ok_or(dunlin_client::Error::NoIdentity)?;
    let token = session.fleet.token().map(dunlin_model::Secret::expose);
    let folder = folder(session, &format!("{} {token:?}", files.shown.display()))?;
    let link =
        |name: &str, target: &Path| match std::os::unix::fs::symlink(absolute(target)?, folder.join(name)) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
            linked => linked.map_err(Failure::io(format!("writing {name} in {}", folder.display()))),
        };
    link("cacert.pem", &files.authorities)?;
    // libvirt's check of the client's own certificate fails if there is none, or one of 0.3. That of the controller is still verified.
    let parameters = format!("pkipath={}&no_sanity=1", escaped(&folder));
    let Some(token) = token else {
        link("clientcert.pem", &files.shown)?;
        link("clientkey.pem", &files.shown)?;
        return Ok(parameters);
    };
    let login = format!(
        "[credentials-dunlin]\nauthname=token\npassword={token}\n\n[auth-libvirt-default]\ncredentials=dunlin\n"
    );
    write_private(&folder.join("auth.conf"), login.as_bytes())?;
    Ok(format!("{parameters}&authfile={}/auth.conf", escaped(&folder)))
}

/// Writes the program that libvirt runs for `qemu+ext`. It gets no arguments, and hardly any environment.
fn write_script(session: &Session) -> Result<PathBuf, Failure> {
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let contexts = Contexts::read(&session.contexts)?;
    let context = session.context.as_deref().or(contexts.current.as_deref());
    let mut script = format!(
        "#!/bin/sh\nexport DUNLIN_CONFIG={}\n",
        quoted(&absolute(&session.contexts)?.to_string_lossy())
    );
    // The token of a login is read anew for each connection.
    let token = session
        .fleet
        .token()
        .filter(|token| contexts.token(context, &session.endpoints).as_ref() != Some(token));
    script.extend(token.map(|token| format!("export DUNLIN_API_TOKEN={}\n", quoted(token.expose()))));
    let cluster = match context.filter(|name| contexts.is_at(name, &session.endpoints)) {
        Some(name) => format!(" --context={}", quoted(name)),
        None => session
            .endpoints
            .iter()
            .flat_map(|endpoint| [" --endpoint=".to_owned(), quoted(endpoint)])
            .collect(),
    };
    let program = std::env::current_exe().map_err(Failure::io("finding this program"))?;
    script += &format!("exec {}{cluster} libvirt tunnel\n", quoted(&program.to_string_lossy()));
    let path = folder(session, &script)?.join("tunnel");
    write_private(&path, script.as_bytes())?;
    std::fs::set_permissions(&path, Permissions::from_mode(0o700))
        .map_err(Failure::io(format!("writing {}", path.display())))?;
    Ok(path)
}

async fn tunnel(session: &Session) -> Result<(), Failure> {
    let input = Cell::new(None);
    let opened = session.fleet.libvirt(async |mut client| {
        let (sender, receiver) = mpsc::channel(CHUNKS_IN_FLIGHT);
        input.set(Some(sender));
        client.tunnel(ReceiverStream::new(receiver)).await
    });
    let output = opened.await?;
    let input = input.take().expect("the call that was answered has set it");
    display::carry((input, output), (tokio::io::stdin(), tokio::io::stdout())).await
}
