//! Sends events as one mail in plain text.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use dunlin_model::causes::chain;
use dunlin_model::event::Event;
use dunlin_model::notifier::Mail;
use dunlin_pki::{CertificateDer, OutsideTrust};
use lettre::Message;
use lettre::message::header::ContentType;
use lettre::transport::smtp;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, CertificateStore, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use tokio::net::{UdpSocket, lookup_host};

use super::{Batch, NotifyError, title};

pub(super) async fn send(mail: &Mail, batch: &Batch<'_>) -> Result<(), NotifyError> {
    let message = message(mail, batch)?;
    let mut connection = Box::pin(connect(mail)).await?;
    if let Some(password) = mail.password.as_ref().filter(|_| !mail.user.is_empty()) {
        let credentials = Credentials::new(mail.user.clone(), password.expose().to_owned());
        connection.auth(DEFAULT_MECHANISMS, &credentials).await?;
    }
    connection.send(message.envelope(), &message.formatted()).await?;
    // It says QUIT, and ignores errors: the mail is accepted already.
    connection.abort().await;
    Ok(())
}

/// A connection that is as safe as the settings require.
async fn connect(mail: &Mail) -> Result<AsyncSmtpConnection, NotifyError> {
    let server = mail.host_and_port().map_err(|error| failed(&error))?;
    let address = own_address(server).await?;
    let greeting = greeting(&rustix::system::uname().nodename().to_string_lossy(), address);
    // The library cannot pin a certificate. So its handshake only proves that the server has the key, and the certificate is checked below.
    let tls = TlsParameters::builder(server.0.to_owned())
        .certificate_store(CertificateStore::None)
        .dangerous_accept_invalid_certs(true)
        .dangerous_accept_invalid_hostnames(true)
        .build()?;
    let open = |tls| Box::pin(AsyncSmtpConnection::connect_tokio1(server, None, &greeting, tls, None));
    let mut connection = open(mail.has_implicit_tls().then(|| tls.clone())).await?;
    if !mail.requires_tls() {
        // A relay that may be used without encryption is not refused for a weak one (RFC 7435).
        if connection.can_starttls() && connection.starttls(tls, &greeting).await.is_err() {
            return Ok(open(None).await?);
        }
        return Ok(connection);
    }
    if !connection.is_encrypted() {
        connection.starttls(tls, &greeting).await?;
    }
    let presented: Vec<_> = connection.certificate_chain()?.into_iter().map(CertificateDer::from).collect();
    let trust = OutsideTrust::new(&mail.ca).map_err(|error| failed(&error))?;
    trust.check(&presented, server.0).map_err(|error| {
        tracing::info!(server = mail.server, %error, "the certificate of a mail server is not trusted");
        NotifyError::Untrusted
    })?;
    Ok(connection)
}

/// The address from which this machine reaches the server. Connecting a UDP socket chooses it, and sends nothing.
async fn own_address(server: (&str, u16)) -> Result<IpAddr, NotifyError> {
    for address in lookup_host(server).await.map_err(|error| failed(&error))? {
        let any: IpAddr =
            if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        if let Ok(socket) = UdpSocket::bind((any, 0)).await
            && socket.connect(address).await.is_ok()
            && let Ok(own) = socket.local_addr()
        {
            return Ok(own.ip());
        }
    }
    Err(NotifyError::Connection("there is no route to the mail server".to_owned()))
}

/// What follows EHLO: the name of this machine if it is fully qualified, or else its address (RFC 5321, 4.1.4).
fn greeting(host_name: &str, address: IpAddr) -> ClientId {
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
    };
    if host_name.contains('.') && host_name.split('.').all(is_label) && !host_name.starts_with("localhost.") {
        return ClientId::Domain(host_name.to_owned());
    }
    match address {
        IpAddr::V4(address) => ClientId::Ipv4(address),
        IpAddr::V6(address) => ClientId::Ipv6(address),
    }
}

impl From<smtp::Error> for NotifyError {
    fn from(error: smtp::Error) -> Self {
        error.status().map_or_else(|| failed(&error), |code| Self::Code(code.to_string()))
    }
}

fn failed(error: &(dyn std::error::Error + 'static)) -> NotifyError {
    NotifyError::Connection(chain(error))
}

fn message(mail: &Mail, batch: &Batch<'_>) -> Result<Message, NotifyError> {
    let address =
        |text: &String| text.parse().map_err(|error| failed(&error as &lettre::address::AddressError));
    let mut message = Message::builder()
        .from(address(&mail.from)?)
        .subject(batch.subject())
        .header(ContentType::TEXT_PLAIN);
    for to in &mail.to {
        message = message.to(address(to)?);
    }
    let paragraph =
        |event: &Event| format!("{}  {}\n{}\n\n", event.metadata.created, title(event), event.spec.message);
    let message = message.message_id(Some(format!("<{}@dunlin.invalid>", batch.id())));
    message.body(batch.events.iter().map(paragraph).collect::<String>()).map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_greeting_is_a_qualified_name_or_an_address() {
        for (host_name, address, expected) in [
            ("node1.example.org", "192.0.2.7", "node1.example.org"),
            ("node1", "192.0.2.7", "[192.0.2.7]"),
            ("node_1.lan", "192.0.2.7", "[192.0.2.7]"),
            ("localhost.localdomain", "2001:db8::7", "[IPv6:2001:db8::7]"),
        ] {
            assert_eq!(greeting(host_name, address.parse().unwrap()).to_string(), expected);
        }
    }
}
