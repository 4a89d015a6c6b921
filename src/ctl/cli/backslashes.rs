//! [`Backslashes`]: turns arguments into keys and values.
//!
//! A value is stored as typed. A key with a backslash is ambiguous, because `keys` and `scan` print
//! escapes, and users copy their output.

use crate::text::output::Failure;
use crate::text::readable::quote;
use beachdb_proto::text;
use clap::{Args, Command};

/// What a backslash in an argument means.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Backslashes {
    /// Take backslashes and * in a key as typed
    ///
    /// In a shell, a value is taken as typed, but a key with a backslash needs --raw or
    /// --escapes.
    #[arg(long)]
    pub raw: bool,
    /// Decode \xNN \n \r \t \\ \" in the arguments
    #[arg(long = "escapes", conflicts_with = "raw")]
    decodes: bool,
    /// The line comes from the prompt or a script, whose words have escapes.
    #[arg(long = AT_PROMPT, id = AT_PROMPT, hide = true)]
    is_at_prompt: bool,
}

const AT_PROMPT: &str = "words-of-the-prompt";

impl Backslashes {
    /// Lets all commands of this parser decode escapes by default.
    pub fn for_prompt(command: Command) -> Command {
        let set = |arg: clap::Arg| match arg.get_id() == AT_PROMPT {
            true => arg.default_value("true"),
            false => arg,
        };
        command.mut_args(set).mut_subcommands(Self::for_prompt)
    }

    const fn has_escapes(self) -> bool {
        !self.raw && (self.decodes || self.is_at_prompt)
    }

    /// The bytes of a value. `what` names the argument in an error.
    pub fn value(self, what: &str, argument: &str, hex: bool) -> Result<Vec<u8>, Failure> {
        if hex {
            return text::from_hex(argument).ok_or_else(|| {
                Failure::Usage(format!("{what}: `{argument}` is not pairs of hex digits"))
            });
        }
        if !self.has_escapes() {
            return Ok(argument.as_bytes().to_vec());
        }
        text::unescape(argument.as_bytes()).map_err(|e| {
            Failure::Usage(format!("{what}: {e}; --raw takes backslashes as they are"))
        })
    }

    /// The bytes of one key.
    pub fn key(self, what: &str, argument: &str, hex: bool) -> Result<Vec<u8>, Failure> {
        if argument.contains('\\') && !hex && !self.raw && !self.has_escapes() {
            return Err(Failure::Usage(format!(
                "{what} has a backslash. Use --raw to take it as typed, or --escapes to decode it, \
                 as for the output of keys and scan"
            )));
        }
        self.value(what, argument, hex)
    }

    /// The bytes of an argument that selects keys. A pattern would silently select the wrong ones.
    pub fn bound(self, what: &str, argument: &str, hex: bool) -> Result<Vec<u8>, Failure> {
        let bytes = self.key(what, argument, hex)?;
        if let Some(prefix) = argument.strip_suffix('*')
            && !self.raw
        {
            let prefix = quote(prefix.as_bytes());
            let advice = match what {
                "KEY" | "START" | "END" => {
                    format!("For all keys with a prefix, use --prefix {prefix}")
                }
                _ => format!("Did you mean {prefix}? A prefix needs no *"),
            };
            return Err(Failure::Usage(format!(
                "{what} ends with *, but beachctl has no wildcards. {advice}. If * is a part of \
                 the key, use --raw, or write \\x2a with --escapes"
            )));
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::text::escapes::show;

    const PLAIN: Backslashes = Backslashes { raw: false, decodes: false, is_at_prompt: false };
    const RAW: Backslashes = Backslashes { raw: true, ..PLAIN };
    const ESCAPES: Backslashes = Backslashes { decodes: true, ..PLAIN };

    #[test]
    fn shown_key_can_be_typed_again() {
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(ESCAPES.key("KEY", &show(&all, false), false).unwrap(), all);
        assert_eq!(PLAIN.key("KEY", &show(&all, true), true).unwrap(), all);
    }

    #[test]
    fn value_is_stored_as_typed_and_a_key_needs_a_flag() {
        let path = r"C:\temp\new";
        assert_eq!(PLAIN.value("VALUE", path, false).unwrap(), path.as_bytes());
        assert_eq!(RAW.key("KEY", path, false).unwrap(), path.as_bytes());
        assert_eq!(ESCAPES.value("VALUE", path, false).unwrap(), b"C:\temp\new");
        assert!(PLAIN.key("KEY", path, false).is_err());
        assert!(ESCAPES.key("KEY", r"a\q", false).is_err());
        assert!(PLAIN.key("KEY", "abc", true).is_err());
    }

    #[test]
    fn pattern_needs_a_flag() {
        assert!(PLAIN.bound("START", "user/*", false).is_err());
        assert_eq!(RAW.bound("START", "user/*", false).unwrap(), b"user/*");
    }
}
