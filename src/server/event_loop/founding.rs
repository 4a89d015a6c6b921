//! Answers surveys and calls, and changes the directory of a blank node: it chooses its [`Seed`],
//! or adopts another number. After such a change, the loop ends at once with [`End::Reopen`].

use super::End;
use super::context::Context;
use beachdb_base::{ClusterUid, Nanos, NodeId};
use beachdb_node::handshake::Report;
use beachdb_node::{NodeState, OpenError, Seed};
use beachdb_proto::Survey;

/// A founding has no reply, because the end of the loop closes the connection.
pub(super) fn answer_survey(cx: &mut Context, token: usize, survey: Survey) -> Result<(), End> {
    let node = cx.service.node_mut();
    let reply = match &survey.found {
        None => {
            let expected = cx.peers.expectations();
            let mut reply = node.survey(cx.now, &survey, expected.has_other_token(survey.token));
            reply.token = expected.token();
            reply.has_certificate_logins =
                cx.settings.tls.verifies_clients() && !cx.settings.rules.ignores_names;
            Ok(reply)
        }
        Some(_) if node.config().root.is_some() => {
            Err("this port belongs to a further region".into())
        }
        // The seed's log has its own jobs, so that the loop never sees them.
        Some(founding) => {
            match node.prepare_founding(cx.now, founding, &cx.system.blocking_env()) {
                Ok(()) => return Err(choose_seed(cx)),
                Err(why) => Err(why),
            }
        }
    };
    cx.peers.answer_survey(cx.now, token, reply);
    Ok(())
}

pub(super) fn choose_seed(cx: &mut Context) -> End {
    if let Err(error) = cx.service.node_mut().choose_seed() {
        return End::Failed(OpenError::from(error).into());
    }
    log::info!("cluster: restarting as the first member of a new cluster, which adds the others");
    End::Reopen
}

/// Passes on what the HELLO of a node with this peer address and cluster has shown.
pub(super) fn take_call(
    cx: &mut Context,
    now: Nanos,
    report: Report,
    address: &str,
    cluster: ClusterUid,
) -> Result<(), End> {
    let node = cx.service.node_mut();
    match report {
        Report::Claimed { .. } if beachdb_base::planted!(LoopDropsClaims) => {}
        Report::Claimed { member, is_named } => {
            node.claimed(now, address, cluster, member, is_named);
        }
        Report::ClaimedByOlder(member) => node.claimed_by_older(now, address, cluster, member),
        Report::Tokens { node: peer, differs } => node.compared_tokens(peer, differs),
        Report::Offered(number) => return take_number(cx, number),
    }
    Ok(())
}

/// Adopts a number that a leader has offered, if the node still waits to be added.
fn take_number(cx: &mut Context, number: NodeId) -> Result<(), End> {
    let node = cx.service.node_mut();
    if !node.is_blank()
        || node.state() != NodeState::Joining
        || beachdb_base::planted!(KeepsDerivedNumber)
    {
        return Ok(());
    }

    if let Err(error) = node.renumber(number) {
        return Err(End::Failed(OpenError::from(error).into()));
    }
    log::info!("cluster: restarting with the number that the leader has chosen node={number}");
    Err(End::Reopen)
}

/// A node that serves has received the data of another seed.
pub(super) fn remove_seed(cx: &Context) {
    let (disk, dir) = (cx.settings.reloader.disk(), cx.service.node().config().dir.clone());
    let warn = |error: String| log::warn!("start: cannot remove an unused import error={error:?}");
    let remove = move || Seed::of(&*disk, &dir).remove().unwrap_or_else(|e| warn(e.to_string()));
    cx.system.spawn("seed", Box::new(remove)).unwrap_or_else(|e| warn(e.to_string()));
}
