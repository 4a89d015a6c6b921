//! Client connections: their protocols, their logins, and the records of their requests.

pub mod address_queues;
pub mod caller;
pub mod client;
pub mod connection;
pub mod followed_replies;
pub mod host;
pub mod in_flight;
pub mod login_clock;
pub mod login_delays;
pub mod password_lane;
pub mod refused_clients;
pub mod request_records;
pub mod rules;
