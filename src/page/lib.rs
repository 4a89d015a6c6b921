//! L5: the web page that shows a cluster, live or as a replay. This crate does no I/O.
//!
//! ```text
//!  each node ─ Report ─▶ Composer ─▶ Frame ─▶ server-sent event ─▶ web/live.js ───┐
//!  simulator, lessons ─▶ Recording ─▶ all frames in one HTML file ─▶ web/replay.js ┴▶ web/draw.js
//! ```
//!
//! | Module | Content |
//! |---|---|
//! | [`files`] | The files of `web`, and the content security policy |
//! | [`frame`] | Everything that the page draws at one moment |
//! | [`traffic`] | A node's rates and latencies of the last ten minutes |
//! | [`roles`] | A node's last changes of role, as sentences |
//! | [`live`] | The reports of running nodes, and the frames that are composed of them |
//! | [`replay`] | The frames of a simulated run |
//! | [`lessons`] | Scripted runs that explain the log, the engine, and Raft |
//!
//! Invariant: a frame contains no keys, values, user names, or addresses of clients, because the
//! page has no login. Only the lessons draw keys, which they have written themselves.
//!
//! This crate is internal to BeachDB. Its API may change in any release.

mod error_texts;
pub mod files;
pub mod frame;
pub mod lessons;
pub mod live;
pub mod replay;
pub mod roles;
pub mod traffic;
