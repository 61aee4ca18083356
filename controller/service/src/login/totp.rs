//! Time-based one-time passwords (RFC 6238), with the parameters that every authenticator app supports: SHA-1, six digits, 30 seconds.

use data_encoding::BASE32_NOPAD;
use dunlin_model::login::TwoFactorKey;
use dunlin_model::{Invalid, Name, Secret, Timestamp};
use qrcodegen::{QrCode, QrCodeEcc};
use ring::hmac;
use subtle::ConstantTimeEq as _;

use super::compact;
use crate::mint;

/// Length of a key, as RFC 4226 recommends it.
const KEY_BYTES: usize = 20;
/// How long an app shows one code.
pub const STEP_MS: u64 = 30_000;
/// Codes of so many steps before and after the current one count too: typing takes time, and clocks differ.
const DRIFT_STEPS: u64 = 1;
/// Width of the light margin that scanners need around a QR code, modules.
const QUIET_ZONE: i32 = 4;

/// The key that a user's app shares with the cluster.
#[derive(Debug)]
pub struct Key(hmac::Key);

impl Key {
    /// Reads a key in Base32.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let bytes =
            BASE32_NOPAD.decode(compact(text).as_bytes()).ok().filter(|bytes| bytes.len() == KEY_BYTES);
        let bytes = bytes.ok_or_else(|| Invalid::new("key", "is not valid", "32 characters of Base32"))?;
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &bytes)))
    }

    /// The code of a time step (RFC 4226, 5.3).
    pub fn code(&self, step: u64) -> String {
        let tag = hmac::sign(&self.0, &step.to_be_bytes());
        let mac = tag.as_ref();
        let at = usize::from(mac[mac.len() - 1] & 0xf);
        let number = u32::from_be_bytes([mac[at] & 0x7f, mac[at + 1], mac[at + 2], mac[at + 3]]);
        format!("{:06}", number % 1_000_000)
    }

    /// The time step around `now` that has this code.
    pub fn step_of(&self, typed: &str, now: Timestamp) -> Option<u64> {
        let (code, current) = (compact(typed), now.0 / STEP_MS);
        let mut steps = current.saturating_sub(DRIFT_STEPS)..=current + DRIFT_STEPS;
        steps.rfind(|step| self.code(*step).as_bytes().ct_eq(code.as_bytes()).into())
    }
}

/// A new key, which apps list as `USER@CLUSTER`.
pub fn generate(user: &Name, cluster: &str) -> TwoFactorKey {
    let key = BASE32_NOPAD.encode(&mint::random::<KEY_BYTES>());
    let uri = format!("otpauth://totp/Dunlin:{user}@{cluster}?secret={key}&issuer=Dunlin");
    TwoFactorKey { key: Secret::new(key), qr_code: Secret::new(qr_code(&uri)), uri: Secret::new(uri) }
}

fn qr_code(uri: &str) -> String {
    let code = QrCode::encode_text(uri, QrCodeEcc::Low).expect("two names and a key fit into a QR code");
    let side = || -QUIET_ZONE..code.size() + QUIET_ZONE;
    let row = |y| side().map(|x| if code.get_module(x, y) { '#' } else { '.' }).collect::<String>();
    side().map(row).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key of RFC 6238, appendix B.
    fn key() -> Key {
        Key::parse("gezd gnbv gy3t qojq GEZD-GNBV-GY3T-QOJQ").unwrap()
    }

    #[test]
    fn codes_are_those_of_the_rfc() {
        for (time_s, code) in
            [(59, "287082"), (1_111_111_109, "081804"), (1_234_567_890, "005924"), (20_000_000_000, "353130")]
        {
            assert_eq!(key().code(time_s / 30), code);
        }
    }

    #[test]
    fn a_code_counts_for_three_steps_however_it_is_spaced() {
        let key = key();
        for (step, gap) in (2..500).zip([" ", "-", "\u{a0}", "\t", ""].into_iter().cycle()) {
            let mut typed = key.code(step);
            typed.insert_str(usize::try_from(step % 7).unwrap(), gap);
            for now in step - 2..=step + 2 {
                let expected = (now.abs_diff(step) <= 1).then_some(step);
                assert_eq!(key.step_of(&typed, Timestamp(now * STEP_MS)), expected, "{typed:?} at {now}");
            }
        }
        for wrong in ["", "28708", "2870820", "x287082"] {
            assert_eq!(key.step_of(wrong, Timestamp(59_000)), None);
        }
    }
}
