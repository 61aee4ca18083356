//! Login links: `user link` creates one, and `login --link` reads one.

use std::str::FromStr;

use clap::Args;
use dunlin_client::Fleet;
use dunlin_model::login::{LoginLink, NewLoginLink};
use dunlin_model::{Fault, Invalid, Name, Secret, hex};
use reqwest::Url;

use crate::args::{Format, whole};
use crate::failure::Failure;
use crate::output;
use crate::verbs::{Session, unless_older};

/// Length of the token and of the fingerprint in a link.
const PART_BYTES: usize = 32;

#[derive(Debug, Args)]
pub struct LinkArgs {
    /// User whose password the link sets; without it, the link creates the first admin of a cluster that has none
    user: Option<Name>,
    /// Seconds until the link expires, 1 to 604800 [default: a day, or an hour for the first admin]
    #[arg(long, allow_negative_numbers = true, value_parser = whole::<u64>("1 to 604800"))]
    ttl_s: Option<u64>,
}

pub(crate) async fn run(session: &Session, LinkArgs { user, ttl_s }: LinkArgs) -> Result<(), Failure> {
    print(session.format, &create(&session.fleet, NewLoginLink { user, ttl_s }).await?)
}

/// Has the cluster create a link.
pub async fn create(fleet: &Fleet, new: NewLoginLink) -> Result<LoginLink, Fault> {
    let request = dunlin_proto::v1::NewLoginLink::from(new);
    let older = |status| unless_older(status, "create login links");
    let link = fleet
        .access(async |mut client| client.create_login_link(request.clone()).await.map_err(older))
        .await?;
    Ok(link.try_into()?)
}

pub(crate) fn print(format: Format, link: &LoginLink) -> Result<(), Failure> {
    if matches!(format, Format::Json | Format::Yaml) {
        return output::value(format, link);
    }
    output::remark(&format!(
        "this link sets a password once, until {}; open it in a browser, or run `dunlin login --link 'LINK'`",
        link.expires
    ));
    output::line(link.url.expose())
}

/// What a link contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    pub controller: String,
    /// The fingerprint of the cluster's authority.
    pub authority: String,
    pub token: Secret,
    /// None for the first admin, who chooses a name.
    pub user: Option<String>,
}

impl FromStr for Link {
    type Err = Invalid;

    /// Ignores the line breaks that terminals and mail programs add.
    fn from_str(text: &str) -> Result<Self, Invalid> {
        let incomplete =
            || Invalid::new("--link", "is not a complete login link", "the whole link, in quotes");
        let url = Url::parse(&text.split_whitespace().collect::<String>()).map_err(|_| incomplete())?;
        let part =
            |key: &str| url.fragment()?.split('&').find_map(|pair| pair.strip_prefix(key)).map(str::to_owned);
        let digits = |key| part(key).filter(|text| hex::is_bytes(text, PART_BYTES)).ok_or_else(incomplete);
        let (host, port) = url.host_str().zip(url.port_or_known_default()).ok_or_else(incomplete)?;
        Ok(Self {
            controller: format!("https://{host}:{port}"),
            authority: digits("ca=")?,
            token: Secret::new(digits("token=")?),
            user: part("user="),
        })
    }
}
