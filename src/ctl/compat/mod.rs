//! Released items that `beachctl` no longer uses, and the matching of error text.

pub(crate) mod messages;

/// The texts of `--help`.
pub mod help {
    pub use crate::cli::help::{complete, overview};

    /// The help template of `beachctl` and of its prompt.
    #[must_use]
    pub fn template() -> String {
        crate::cli::help::template::<crate::cli::args::Command>()
    }
}

/// Asks all nodes of a cluster for their documents.
pub mod survey {
    pub use crate::cluster::survey::{take, take_with_clients};
    pub use beachdb_doctor::survey::{Answer, Histogram, Node, Survey, grouped, time};

    use crate::cluster::session::Session;
    use crate::cluster::survey::{LOGIN_REFUSALS, ask_without_login};
    use crate::compat::messages::names_code;

    /// If no node has answered, asks those that have refused the login or the expected cluster
    /// again without them.
    pub fn ask_again_unauthenticated(survey: &mut Survey, session: &Session) {
        ask_without_login(survey, session, |node| {
            node.answer.as_ref().is_err_and(|error| names_code(error, &LOGIN_REFUSALS))
        });
    }
}
