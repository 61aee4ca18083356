//! Conversions of the types for serial consoles.

use dunlin_model::Invalid;
use dunlin_model::console as model;

use super::{Wire, missing, read, refuse};
use crate::v1;

records!(LogPlace { log, offset });

impl Wire<i32> for model::ConsoleMode {
    fn to_wire(self) -> i32 {
        let mode = match self {
            Self::Interactive => v1::ConsoleMode::Interactive,
            Self::Log => v1::ConsoleMode::Log,
            Self::LogFollow => v1::ConsoleMode::LogFollow,
            Self::Display => v1::ConsoleMode::Display,
            Self::Ssh => v1::ConsoleMode::Ssh,
        };
        mode.into()
    }

    fn from_wire(number: i32) -> Result<Self, Invalid> {
        match v1::ConsoleMode::try_from(number) {
            Ok(v1::ConsoleMode::Interactive) => Ok(Self::Interactive),
            Ok(v1::ConsoleMode::Log) => Ok(Self::Log),
            Ok(v1::ConsoleMode::LogFollow) => Ok(Self::LogFollow),
            Ok(v1::ConsoleMode::Display) => Ok(Self::Display),
            Ok(v1::ConsoleMode::Ssh) => Ok(Self::Ssh),
            Err(_) => Err(refuse(number.to_string(), "a console mode")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every mode is read back as it was written, and an unknown number is refused.
    #[test]
    fn modes_of_consoles() {
        for mode in [
            model::ConsoleMode::Interactive,
            model::ConsoleMode::Log,
            model::ConsoleMode::LogFollow,
            model::ConsoleMode::Display,
            model::ConsoleMode::Ssh,
        ] {
            assert_eq!(model::ConsoleMode::from_wire(mode.to_wire()), Ok(mode));
        }
        let refused = read::<model::ConsoleMode, i32>(7, "open.mode").unwrap_err();
        assert_eq!(refused.to_string(), "open.mode: 7; allowed: a console mode");
    }
}
