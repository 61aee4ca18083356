//! Recognises the passwords that would be found within the few guesses that a login allows.

use dunlin_model::Invalid;

/// Words that are tried first, alone or with one of the endings.
const WORDS: &str = "password passw0rd p@ssword p@ssw0rd admin administrator root dunlin changeme welcome letmein \
    iloveyou qwerty test abcd trustno sunshine football 1q2w3e4r 1qaz2wsx";
const ENDINGS: [&str; 7] = ["", "1", "12", "123", "1234", "12345", "123456"];
/// Any part of one of these is trivial.
const SEQUENCES: [&str; 6] = [
    "01234567890",
    "09876543210",
    "abcdefghijklmnopqrstuvwxyz",
    "qwertyuiopasdfghjkl",
    "qwertzuiop",
    "azertyuiop",
];
/// A password that only repeats so few characters is no better than these.
const PERIOD_MAX: usize = 4;

/// Refuses a common word, the name of the user, a sequence and a repetition.
pub fn refuse_trivial(password: &str, user: &str) -> Result<(), Invalid> {
    let lower = password.to_lowercase();
    let text = lower.trim().trim_end_matches('!');
    let is_word =
        |word: &str| text.strip_prefix(word).is_some_and(|rest| rest == word || ENDINGS.contains(&rest));
    let has_period = |period| text.chars().zip(text.chars().skip(period)).all(|(a, b)| a == b);
    let is_trivial = WORDS.split(' ').chain([user]).any(is_word)
        || SEQUENCES.iter().any(|sequence| sequence.contains(text))
        || (1..=PERIOD_MAX).any(has_period);
    if is_trivial {
        let allowed =
            "8 or more characters that are not a common password, the user's name or a simple pattern";
        return Err(Invalid::new("password", "too easy to guess", allowed));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_guesses_are_refused() {
        for trivial in [
            "password",
            "Password123!",
            "adminadmin",
            "12345678",
            "aaaaaaaa",
            "abababab",
            "web-dev1",
            "        ",
        ] {
            assert!(refuse_trivial(trivial, "web-dev").is_err(), "{trivial}");
        }
        for fine in ["another-password", "password of web-dev", "73920584", "grüne Wiese"] {
            assert!(refuse_trivial(fine, "web-dev").is_ok(), "{fine}");
        }
    }
}
