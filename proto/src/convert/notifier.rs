//! Conversions of notifiers.

use dunlin_model::meta::validate_labels;
use dunlin_model::notifier::{self as model, Notifier, NotifierSpec, NotifierStatus};
use dunlin_model::{Invalid, Metadata, Resource};

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(NotifierSpec { webhook, mail, level, reasons, project });

records!(Webhook { url, secret, format, headers });

choices!([default] WebhookFormat { Events, Slack, Teams, Ntfy });

records!(Mail { server, user, password, from, to, ca or String::new() });

records!([default] NotifierStatus { next_event, delivered as delivered_ms, problem });

objects! {
    Notifier NotifierSpec NotifierStatus NotifierSpec::validate;
}

#[cfg(test)]
mod tests {
    /// Objects in which all fields are set.
    const NOTIFIERS: &[&str] = &[
        r#"{"kind": "Notifier", "metadata": METADATA, "spec": {"webhook": {"url": "https://h/p", "secret": "s", "format": "teams",
            "headers": {"X-Key": "k"}}, "level": "normal",
            "reasons": ["VmStarted"], "project": "shop"}, "status": {"next_event": "00000000-0000-0007-0000-000000000001",
            "delivered": "2026-11-23T10:00:00.123Z", "problem": "p"}}"#,
        r#"{"kind": "Notifier", "metadata": METADATA, "spec": {"mail": {"server": "smtp://h", "user": "u", "password": "p",
            "from": "a@b", "to": ["c@d"], "ca": "-----BEGIN CERTIFICATE-----"}}, "status": {}}"#,
    ];

    #[test]
    fn notifiers_survive_the_wire() {
        crate::tests::survive(NOTIFIERS);
    }
}
