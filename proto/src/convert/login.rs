//! Conversions of the settings for logins, login links and two-factor login.

use dunlin_model::Invalid;
use dunlin_model::login as model;

use super::{Wire, missing, read};
use crate::v1;

records!([default] LoginSettings { require_two_factor, strict_passwords, trusted_proxies });

records!(TwoFactorStatus { enabled as enabled_ms, recovery_codes });

records!(NewLoginLink { user, ttl_s });

records!(LoginLink { url, expires as expires_ms });

records!(LinkRedemption { token, user, password });

records!(TwoFactorKey { key, uri, qr_code });

records!(TwoFactorEnrolment { password, key, code });

records!(Reauthentication { password, code });

records!(RecoveryCodes { codes });
