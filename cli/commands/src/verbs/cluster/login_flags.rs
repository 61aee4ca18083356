//! The options of `cluster set` for logins.

use clap::Args;
use dunlin_model::Invalid;
use dunlin_model::login::LoginSettings;

use crate::verbs::shared::flags::set;
use crate::verbs::shared::isolation_flags::{Switch, subnets};

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(super) struct LoginFlags {
    /// Require two-factor login of everybody who logs in with a password
    #[arg(long, alias = "require-2fa", ignore_case = true, num_args = 0..=1, default_missing_value = "on")]
    require_two_factor: Option<Switch>,
    /// Refuse trivial passwords, and ask users for their old password when they change it. On in new clusters
    #[arg(long, ignore_case = true)]
    strict_passwords: Option<Switch>,
    /// Addresses and subnets of reverse proxies whose X-Forwarded-For header is trusted, replacing the current list; or none
    #[arg(long, alias = "trusted-proxy", value_name = "SUBNET", value_delimiter = ',')]
    trusted_proxies: Option<Vec<String>>,
}

impl LoginFlags {
    /// Reads all flags, and returns the change that they make.
    pub(super) fn change(&self) -> Result<impl Fn(&mut LoginSettings) + use<>, Invalid> {
        let [two_factor, strict] = [self.require_two_factor, self.strict_passwords]
            .map(|flag| flag.map(|switch| switch == Switch::On));
        let proxies =
            self.trusted_proxies.as_deref().map(|texts| subnets("--trusted-proxies", texts)).transpose()?;
        Ok(move |login: &mut LoginSettings| {
            set(&mut login.require_two_factor, two_factor);
            set(&mut login.strict_passwords, strict);
            set(&mut login.trusted_proxies, proxies.clone());
        })
    }
}
