//! Sends events as one mail in plain text.

use dunlin_model::causes::chain;
use dunlin_model::event::{Event, EventLevel};
use dunlin_model::notifier::Mail;
use lettre::message::header::ContentType;
use lettre::transport::smtp::client::{Tls, TlsParameters};
use lettre::transport::smtp::{self, authentication::Credentials};
use lettre::{AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor};

use super::{Batch, NotifyError};

pub(super) async fn send(mail: &Mail, batch: &Batch<'_>) -> Result<(), NotifyError> {
    let message = message(mail, batch)?;
    let (host, port) = mail.host_and_port().map_err(|error| failed(&error))?;
    let parameters = TlsParameters::new(host.to_owned()).map_err(|error| failed(&error))?;
    let tls = match (mail.has_implicit_tls(), mail.user.is_empty()) {
        (true, _) => Tls::Wrapper(parameters),
        (false, false) => Tls::Required(parameters),
        // A relay on the same machine usually has a certificate that nobody trusts, and needs none.
        (false, true) if is_loopback(host) => Tls::None,
        (false, true) => Tls::Opportunistic(parameters),
    };
    let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host).port(port).tls(tls);
    if let Some(password) = mail.password.as_ref().filter(|_| !mail.user.is_empty()) {
        transport = transport.credentials(Credentials::new(mail.user.clone(), password.expose().to_owned()));
    }
    let refused = |error: smtp::Error| {
        error.status().map_or_else(|| failed(&error), |code| NotifyError::Code(code.to_string()))
    };
    transport.build::<Tokio1Executor>().send(message).await.map(drop).map_err(refused)
}

fn failed(error: &(dyn std::error::Error + 'static)) -> NotifyError {
    NotifyError::Connection(chain(error))
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn message(mail: &Mail, batch: &Batch<'_>) -> Result<Message, NotifyError> {
    let address =
        |text: &String| text.parse().map_err(|error| failed(&error as &lettre::address::AddressError));
    let mut message =
        Message::builder().from(address(&mail.from)?).subject(subject(batch)).header(ContentType::TEXT_PLAIN);
    for to in &mail.to {
        message = message.to(address(to)?);
    }
    let paragraph =
        |event: &Event| format!("{}  {}\n{}\n\n", event.metadata.created, title(event), event.spec.message);
    let message = message.message_id(Some(format!("<{}@dunlin.invalid>", batch.id())));
    message.body(batch.events.iter().map(paragraph).collect::<String>()).map_err(|error| failed(&error))
}

/// Names the first warning, if there is one.
fn subject(batch: &Batch<'_>) -> String {
    let main =
        batch.events.iter().find(|event| event.spec.level == EventLevel::Warning).or(batch.events.first());
    let more =
        if batch.events.len() > 1 { format!(", and {} more", batch.events.len() - 1) } else { String::new() };
    format!("[{}] {}{more}", batch.cluster, main.map(title).unwrap_or_default())
}

fn title(event: &Event) -> String {
    format!("{}: {} {}", event.spec.reason, event.spec.about.kind, event.spec.about.name)
}
