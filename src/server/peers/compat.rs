//! The inquiry of 0.3.0: a HELLO that is always refused. The code of the refusal is the answer.

use beachdb_base::NodeId;
use beachdb_node::internal::handshake::{self, Call, Me, Remarks};
use beachdb_proto::internal::{Asker, Survey, SurveyReply};
use beachdb_proto::peer::{Lane, PeerHello};
use beachdb_proto::{Effect, ErrorCode, ErrorReply};

const INQUIRY: u64 = 1 << 45;

/// The question for an older node.
pub(super) fn inquiry(me: &Me, wanted: NodeId) -> PeerHello {
    let hello =
        handshake::hello(me, (false, 0), Lane::Raft, wanted, Call::Plain, Remarks::default());
    PeerHello { features: hello.features | INQUIRY, ..hello }
}

/// The question of an older node, if this HELLO is one.
pub(super) fn survey_in(hello: &PeerHello) -> Option<Survey> {
    if hello.features & INQUIRY == 0 {
        return None;
    }
    let asker = Asker {
        node: hello.replica.node.0,
        incarnation: hello.replica.incarnation,
        cluster: hello.cluster.clone(),
        address: hello.peer_address.clone(),
        serving_uid: None,
    };
    Some(Survey { asker: Some(asker), ..Survey::default() })
}

/// The answer in the refusal of an older node.
pub(super) fn reply_in(error: &ErrorReply) -> SurveyReply {
    SurveyReply { is_rival: Some(error.code == handshake::RIVAL), ..SurveyReply::default() }
}

/// The answer for that node.
pub(super) fn refusal(reply: &SurveyReply) -> ErrorReply {
    if reply.is_rival == Some(true) {
        return handshake::rival();
    }
    let message = "this node is no rival of the restored one";
    ErrorReply::new(ErrorCode::WrongCluster, Effect::NotApplied, message)
}
