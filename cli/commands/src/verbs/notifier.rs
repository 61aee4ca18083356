//! Commands for notifiers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use dunlin_model::event::EventLevel;
use dunlin_model::notifier::{
    Mail, Notifier, NotifierSpec, NotifierStatus, Webhook, WebhookFormat, default_reasons,
};
use dunlin_model::{Invalid, Kind, Name, NotifierId, Secret};

use super::Session;
use super::host::power;
use super::shared::{listing, objects};
use crate::args::ListArgs;
use crate::failure::Failure;
use crate::output::table::{Cells, Columns, Heads, age};
use crate::output::{self, Surroundings};

#[derive(Debug, Subcommand)]
pub enum NotifierVerb {
    /// Create a notifier; it sends an initial event immediately
    Create(Box<NotifierCreateArgs>),
    /// List notifiers
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Show one notifier
    Show { name: String },
    /// Delete a notifier
    Delete { name: String },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("destination").required(true).args(["webhook", "smtp"]))]
#[command(group = ArgGroup::new("receiver").multiple(true).args(["secret_file", "webhook_format"]))]
pub struct NotifierCreateArgs {
    name: Name,
    /// Post events to this URL
    #[arg(long, value_name = "URL", requires = "receiver")]
    webhook: Option<String>,
    /// Payload format [default: events]
    #[arg(
        long,
        value_name = "FORMAT",
        requires = "webhook",
        ignore_case = true,
        requires_if("events", "secret_file")
    )]
    webhook_format: Option<Receiver>,
    /// Add a header to each request, such as "Authorization: Bearer $(cat token)"; its value is stored as a secret
    #[arg(long = "header", value_name = "NAME: VALUE", requires = "webhook")]
    headers: Vec<String>,
    /// File containing the secret used to sign requests, e.g. from `echo whsec_$(openssl rand -base64 32)`
    #[arg(long, value_name = "FILE", requires = "webhook")]
    secret_file: Option<PathBuf>,
    /// Email events through this server: smtp://HOST[:PORT], or smtps://HOST[:PORT] for implicit TLS
    #[arg(long, value_name = "URL", requires_all = ["from", "to"])]
    smtp: Option<String>,
    /// PEM file containing the mail server's certificate or its issuing CA; makes TLS mandatory
    #[arg(long, value_name = "FILE", requires = "smtp")]
    smtp_ca: Option<PathBuf>,
    /// Sender address
    #[arg(long, value_name = "ADDRESS", requires = "smtp")]
    from: Option<String>,
    /// Recipient address
    #[arg(long, value_name = "ADDRESS", requires = "smtp", value_delimiter = ',')]
    to: Vec<String>,
    /// SMTP user name
    #[arg(long, requires_all = ["smtp", "password_file"])]
    user: Option<String>,
    /// File containing the user's password
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
    /// Send all events [default: warnings and HA recovery events]
    #[arg(long)]
    all_events: bool,
    /// Also send events with this reason, such as BackupMade
    #[arg(long = "reason", value_name = "REASON", conflicts_with = "all_events", value_delimiter = ',')]
    reasons: Vec<String>,
    /// Send only this project's events
    #[arg(long)]
    project: Option<Name>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Receiver {
    /// The events as JSON, for programs; needs --secret-file
    Events,
    /// A Slack or Mattermost incoming webhook
    #[value(alias = "mattermost")]
    Slack,
    /// A Microsoft Teams workflow
    Teams,
    /// An ntfy topic
    Ntfy,
}

pub async fn run(session: &Session, verb: NotifierVerb) -> Result<(), Failure> {
    match verb {
        NotifierVerb::Create(args) => {
            let spec = args.spec()?;
            spec.validate()?;
            let notifier = objects::new_object(args.name, NotifierId, spec, NotifierStatus::default());
            output::done(session.format, "created", &objects::create(session, notifier).await?)
        }
        NotifierVerb::List(args) => listing::run(session, Kind::Notifier, &args).await,
        NotifierVerb::Show { name } => objects::show(session, Kind::Notifier, &name).await,
        NotifierVerb::Delete { name } => objects::delete_and_print(session, Kind::Notifier, &name).await,
    }
}

fn secret(file: Option<&Path>) -> Result<Option<Secret>, Failure> {
    Ok(file.map(power::read).transpose()?.map(|text| Secret::new(text.trim_end_matches(['\r', '\n']))))
}

/// The refusal does not repeat a line, since that may have a token.
fn headers(lines: &[String]) -> Result<BTreeMap<String, Secret>, Invalid> {
    let refused = |problem| Invalid::new("--header", problem, "NAME: VALUE, once for each name");
    let mut headers = BTreeMap::<String, Secret>::new();
    for line in lines {
        let (name, value) = line.split_once(':').ok_or_else(|| refused("has no colon"))?;
        if headers.keys().any(|known| known.eq_ignore_ascii_case(name.trim())) {
            return Err(refused("has the same name twice"));
        }
        headers.insert(name.trim().to_owned(), Secret::new(value.trim()));
    }
    Ok(headers)
}

impl NotifierCreateArgs {
    fn webhook(&self, url: &str) -> Result<Webhook, Failure> {
        Ok(Webhook {
            url: Secret::new(url.trim()),
            secret: secret(self.secret_file.as_deref())?.unwrap_or_default(),
            format: match self.webhook_format {
                Some(Receiver::Events) | None => WebhookFormat::Events,
                Some(Receiver::Slack) => WebhookFormat::Slack,
                Some(Receiver::Teams) => WebhookFormat::Teams,
                Some(Receiver::Ntfy) => WebhookFormat::Ntfy,
            },
            headers: headers(&self.headers)?,
        })
    }

    fn spec(&self) -> Result<NotifierSpec, Failure> {
        let ca = self.smtp_ca.as_deref().map(power::read).transpose()?.unwrap_or_default();
        let password = secret(self.password_file.as_deref())?;
        let mail = self.smtp.as_ref().map(|server| Mail {
            server: server.trim().to_owned(),
            user: self.user.clone().unwrap_or_default(),
            password,
            from: self.from.as_deref().unwrap_or_default().trim().to_owned(),
            to: self.to.iter().map(|address| address.trim().to_owned()).collect(),
            ca,
        });
        Ok(NotifierSpec {
            webhook: self.webhook.as_deref().map(|url| self.webhook(url)).transpose()?,
            mail,
            level: if self.all_events { EventLevel::Normal } else { EventLevel::Warning },
            reasons: default_reasons()
                .into_iter()
                .chain(self.reasons.iter().map(|reason| reason.trim().to_owned()))
                .collect(),
            project: self.project.clone(),
        })
    }
}

impl Columns for Notifier {
    fn heads(&self) -> Heads {
        (&["NAME", "TO", "EVENTS", "DELIVERED", "PROBLEM"], &["PROJECT"])
    }

    fn cells(&self, around: &Surroundings) -> Cells {
        let (spec, status) = (&self.spec, &self.status);
        let events = match spec.level {
            EventLevel::Normal => vec!["all"],
            EventLevel::Warning => {
                ["warnings"].into_iter().chain(spec.reasons.iter().map(String::as_str)).collect()
            }
        };
        let to = match (&spec.mail, &spec.webhook) {
            (Some(mail), _) => mail.to.join(","),
            (_, Some(webhook)) if !webhook.format.is_default() => webhook.format.as_str().to_owned(),
            _ => "webhook".to_owned(),
        };
        let narrow = vec![
            self.metadata.name.to_string(),
            to,
            events.join(","),
            status.delivered.map_or_else(|| "never".to_owned(), |at| format!("{} ago", age(at, around))),
            status.problem.clone(),
        ];
        (narrow, vec![spec.project.as_ref().map(Name::to_string).unwrap_or_default()])
    }
}
