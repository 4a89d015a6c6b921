//! [`Cluster`]: what operators and other nodes ask of this node: how a cluster is formed, changes of its members, transfers of
//! leadership, regions, checkpoints, and checks of all files.

use crate::LinkStatus;
use crate::requests::admission::Ticket;
use formation::Formation;
use leadership::LeadershipOffers;
use maintenance::Maintenance;
use members::{Handover, Introduction};
use split::SplitRequest;

pub mod formation;
pub mod leadership;
pub mod maintenance;
pub mod members;
pub mod regions;
pub mod split;
pub mod wire;

/// See the module.
#[derive(Default)]
pub(crate) struct Cluster {
    pub formation: Formation,
    pub offers: LeadershipOffers,
    /// The transfer of leadership that an operator waits for.
    pub handover: Option<Handover>,
    /// The node that is asked for its identity, so that it can be added.
    pub introduction: Option<Introduction>,
    /// How many nodes were asked: numbers the questions.
    pub introductions: u64,
    pub maintenance: Maintenance,
    /// The split, or check of one, that an operator waits for.
    pub split: Option<SplitRequest>,
    /// The operator who waits until a replica is created or removed.
    pub hosting: Option<Ticket>,
    /// The connections to other nodes, as the driver last reported them.
    pub links: Vec<LinkStatus>,
}
