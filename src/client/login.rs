//! The identity of a client, for a cluster that requires authentication: the user name, the token,
//! and the command line flags for them.

use beachdb_base::access::Token;
use beachdb_base::character::show_character;
use beachdb_base::text_reader::{Decoding, decode};
use beachdb_env::os::{OsDisk, path_parser};
use beachdb_env::{Disk, IoError, OpenMode};
use std::path::{Path, PathBuf};

/// A longer file is not accepted as a token file.
const MAX_FILE_BYTES: u64 = 4 << 10;

/// The credentials with which the client logs in at the start of every connection. Its `Debug` does
/// not show the token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Login {
    /// The user's name.
    pub user: String,
    /// The user's token.
    pub token: Token,
}

/// Why there is no [`Login`].
#[derive(Debug, thiserror::Error)]
pub enum LoginError {
    /// The file cannot be read.
    #[error("cannot read the token: {0}")]
    Unreadable(#[from] IoError),
    /// It holds nothing.
    #[error(
        "{}: the token file is empty, or it is a pipe. A shell truncates the target of > before beachctl runs; write the new token to \
         another file",
        .path.display()
    )]
    Empty {
        /// The file.
        path: PathBuf,
    },
    /// It holds something else.
    #[error("{}: {why}; expected one token, as printed by beachctl user add", .path.display())]
    NoToken {
        /// The file.
        path: PathBuf,
        /// A description of the file's content, which does not reveal the token.
        why: String,
    },
}

/// The user to log in as. A token is never on the command line, where every process on the machine
/// sees it.
#[derive(clap::Args, Debug, Clone, Default)]
pub struct LoginArgs {
    /// User to log in as, if the cluster requires it
    #[arg(
        long,
        global = true,
        env = "BEACHCTL_USER",
        value_name = "NAME",
        help_heading = "Login",
        requires = "token_file"
    )]
    pub user: Option<String>,
    /// File with the token of --user
    #[arg(
        long,
        global = true,
        env = "BEACHCTL_TOKEN_FILE",
        value_name = "FILE",
        value_parser = path_parser(),
        help_heading = "Login",
        requires = "user"
    )]
    pub token_file: Option<PathBuf>,
}

impl LoginArgs {
    /// Reads the token file, and returns the value for
    /// [`ClientOptions::login`](super::ClientOptions::login).
    ///
    /// # Errors
    /// The file cannot be read, or contains no token. Both are usage errors.
    pub fn load(&self) -> Result<Option<Login>, LoginError> {
        let Some((user, path)) = self.user.clone().zip(self.token_file.as_deref()) else {
            return Ok(None);
        };
        Ok(Some(Login { user, token: read(path)? }))
    }
}

fn read(path: &Path) -> Result<Token, LoginError> {
    let file = OsDisk::new().open(path, OpenMode::Read)?;
    let mut bytes = vec![0; file.len()?.min(MAX_FILE_BYTES) as usize];
    if bytes.is_empty() {
        return Err(LoginError::Empty { path: path.to_owned() });
    }
    file.read_exact_at(0, &mut bytes)?;
    token(&bytes).map_err(|why| LoginError::NoToken { path: path.to_owned(), why })
}

/// The token in a file's text, whatever encoding and line ends an editor gave it.
fn token(bytes: &[u8]) -> Result<Token, String> {
    let text = &decode(bytes, Decoding::UTF_8)?;
    Token::parse(text).ok_or_else(|| {
        let found = text.trim().chars().find(|c| !c.is_ascii_graphic());
        match found.map(show_character) {
            Some(_) if text.trim().contains('\n') => "the file has several lines".to_owned(),
            Some(found) => format!("the token contains {found}"),
            None if text.trim().is_empty() => "the file has no token".to_owned(),
            None => "the text is too long for a token".to_owned(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_the_same_however_its_file_was_saved() {
        let utf16: Vec<u8> =
            "\u{feff}secret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        let saved: [&[u8]; 5] =
            [b"secret", b"secret\n", b"secret\r\n\r\n", b"\xef\xbb\xbfsecret\r\n", &utf16];
        for bytes in saved {
            assert_eq!(token(bytes).unwrap().reveal(), "secret", "{bytes:?}");
        }
    }

    #[test]
    fn a_file_without_a_token_names_the_cause_and_not_its_text() {
        for (bytes, why) in [
            (&b"\n\r\n"[..], "no token"),
            (b"secret\nother\n", "several lines"),
            (b"s\0e\0c\0r\0", "without a byte-order mark"),
            ("\u{201c}secret\u{201d}".as_bytes(), "U+201C"),
            (b"\xff\xfe\xff", "not valid UTF-16"),
            (b"secret\xff", "not valid UTF-8"),
        ] {
            let error = token(bytes).unwrap_err();
            assert!(error.contains(why) && !error.contains("secret"), "{error}");
        }
    }
}
