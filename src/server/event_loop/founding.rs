//! Answers surveys, and restarts a node that has chosen its [`Seed`].

use super::context::Context;
use super::membership::restart;
use crate::ServerError;
use beachdb_env::os;
use beachdb_node::OpenError;
use beachdb_node::internal::Seed;
use beachdb_proto::internal::Survey;

/// A founding has no reply, because the restart closes the connection.
pub(super) fn answer_survey(
    cx: &mut Context,
    token: usize,
    survey: Survey,
) -> Result<(), ServerError> {
    let node = cx.service.node_mut();
    let reply = match survey.found {
        None => {
            let mut reply = node.survey(cx.now);
            reply.has_certificate_logins =
                cx.settings.tls.verifies_clients() && !cx.settings.rules.ignores_names;
            Ok(reply)
        }
        Some(_) if node.config().root.is_some() => {
            Err("this port belongs to a further region".into())
        }
        // The seed's log has its own jobs, so that the loop never sees them.
        Some(founding) => match node.prepare_founding(cx.now, &founding, &os::env()) {
            Ok(()) => return restart_with_seed(cx),
            Err(why) => Err(why),
        },
    };
    cx.peers.answer_survey(cx.now, token, reply);
    Ok(())
}

pub(super) fn restart_with_seed(cx: &mut Context) -> Result<(), ServerError> {
    cx.service.node_mut().choose_seed().map_err(OpenError::from)?;
    log::info!("cluster: restarting as the first member of a new cluster, which adds the others");
    restart()
}

/// A node that serves has received the data of another seed.
pub(super) fn remove_seed(cx: &Context) {
    let Some(reloader) = &cx.settings.reloader else { return };
    let (disk, dir) = (reloader.disk(), cx.service.node().config().dir.clone());
    let warn = |error: String| log::warn!("start: cannot remove an unused import error={error:?}");
    let remove = move || Seed::of(&*disk, &dir).remove().unwrap_or_else(|e| warn(e.to_string()));
    os::spawn("seed".into(), remove).unwrap_or_else(|e| warn(e.to_string()));
}
