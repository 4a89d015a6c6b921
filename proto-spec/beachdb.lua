-- BeachDB's protocols for Wireshark and tshark. Layouts: client.md, peer.md, batch.md, errors.md.
--
--   tshark -X lua_script:proto-spec/beachdb.lua -i lo -f 'tcp port 7400' -O beachdb
--   tshark -X lua_script:proto-spec/beachdb.lua -i lo -f 'tcp portrange 7400-7401' -Y 'beachdb.term > 3'
--   tshark -X lua_script:proto-spec/beachdb.lua -r capture.pcap -Y 'beachdb.status != 0'
--
-- Ports 7400 (clients) and 7401 (peers) are taken by default; another one: -d tcp.port==9000,beachdb
-- A frame between nodes is recognized by its opcode, on any port.
-- Text commands on the same port are shown as beachdb.inline. The checksum is verified where Lua has bit operations.
-- tests/dissector.rs runs this file over every frame of vectors/frames.json and peer-frames.json.

local beachdb = Proto("beachdb", "BeachDB protocol")

-- Fields by name without "beachdb.", the names of their values, and the fields of each body by opcode.
local f, LABELS, LAYOUTS = {}, {}, {}
local function fields(list)
  for _, field in ipairs(list) do
    local kind, name, title, shown_in, labels = field[1], field[2], field[3], field[4], field[5]
    f[name] = ProtoField[kind]("beachdb." .. name, title, shown_in, labels)
    LABELS[name] = labels or {}
  end
end

-- Generated from src/proto/layout:
local OPCODES = {[0] = "connection", [1] = "HELLO", [2] = "PING", [3] = "GET", [4] = "PUT", [5] = "DELETE",
  [6] = "WRITE", [7] = "SCAN", [8] = "STATUS", [9] = "STATS", [10] = "REGISTER", [11] = "MEMBERS", [12] = "ADMIN",
  [13] = "MULTI_GET", [14] = "AUTH", [15] = "TRACE", [16] = "MONITOR", [17] = "USERS", [18] = "TXN", [19] = "WATCH",
  [20] = "LEASE_GRANT", [21] = "LEASE_REVOKE", [22] = "LEASE_RENEW", [23] = "LEASE_GET", [24] = "LEASE_LIST",
  [25] = "REGIONS"}
local PEER_OPCODES = {[0x40] = "HELLO", [0x41] = "PRE_VOTE", [0x42] = "PRE_VOTE_REPLY", [0x43] = "VOTE",
  [0x44] = "VOTE_REPLY", [0x45] = "APPEND", [0x46] = "APPEND_REPLY", [0x47] = "READ_INDEX", [0x48] = "READ_INDEX_REPLY",
  [0x49] = "SNAPSHOT", [0x4a] = "SNAPSHOT_REPLY", [0x4b] = "TRANSFER_NOW", [0x4c] = "BEGIN", [0x4d] = "PING",
  [0x4e] = "CLUSTER", [0x4f] = "PROPOSE", [0x50] = "PROPOSE_REPLY", [0xc0] = "HELLO reply", [0xcd] = "PING reply"}
local STATUS = {[0] = "OK", [1] = "BAD_FRAME", [2] = "BAD_VERSION", [3] = "BAD_CRC", [4] = "FRAME_TOO_LARGE",
  [5] = "WRONG_PROTOCOL", [6] = "NO_CRC_NOT_ALLOWED", [7] = "SLOW_FRAME", [8] = "IDLE_TIMEOUT",
  [9] = "TOO_MANY_CONNECTIONS", [10] = "WRONG_PORT", [11] = "AUTH_FAILED", [16] = "UNKNOWN_OPCODE",
  [17] = "BAD_REQUEST", [18] = "DUPLICATE_REQUEST_ID", [19] = "KEY_TOO_LARGE", [20] = "VALUE_TOO_LARGE",
  [21] = "BATCH_TOO_LARGE", [22] = "RESERVED_KEY", [23] = "WRONG_CLUSTER", [24] = "UNKNOWN_SESSION",
  [25] = "SESSION_STALE", [26] = "SESSION_WINDOW_FULL", [27] = "DUPLICATE_NODE", [28] = "WRONG_NODE",
  [29] = "CONDITION_FAILED", [30] = "UNAUTHENTICATED", [31] = "PERMISSION_DENIED", [32] = "BUSY",
  [33] = "DEADLINE_EXCEEDED", [34] = "NOT_LEADER", [35] = "SHUTTING_DOWN", [36] = "NO_SPACE", [37] = "SNAPSHOT_TOO_OLD",
  [38] = "READ_ERROR", [39] = "INTERNAL", [40] = "REPLY_TOO_LARGE", [41] = "LEASE_NOT_FOUND", [42] = "LEASE_EXISTS",
  [43] = "LEASE_LIMIT", [44] = "KEY_NOT_FOUND", [45] = "SNAPSHOT_TOO_NEW", [46] = "MOVED", [47] = "CROSS_REGION"}
fields({{"string", "admin.address", "Peer address"}, {"uint8", "admin.kind", "Command", base.DEC, {[1] = "add",
  [2] = "promote", [3] = "remove", [4] = "transfer", [5] = "checkpoint", [6] = "verify", [7] = "compact", [8] = "users",
  [9] = "trim history", [10] = "disconnect", [11] = "reserve region", [12] = "check split", [13] = "split",
  [14] = "host region", [15] = "drop replica", [16] = "locate region"}}, {"string", "admin.path", "Path"},
  {"uint64", "admin.rate", "Bytes a second"}, {"uint8", "append.answer", "Answer", base.DEC, {[1] = "accepted",
  [2] = "rejected"}}, {"uint64", "append.commit", "Commit index"},
  {"uint64", "append.conflict_index", "Go on from index"}, {"uint64", "append.conflict_term", "Conflicting term"},
  {"uint32", "append.entries", "Entries"}, {"uint64", "append.matched", "Matched index"},
  {"uint8", "append.pressure", "Pressure on writers"}, {"uint64", "append.prev_index", "Previous index"},
  {"uint64", "append.prev_term", "Previous term"}, {"uint64", "append.round", "Round"},
  {"uint64", "append.session", "Replication session"}, {"uint64", "applied", "Applied sequence"},
  {"uint64", "batch.client_id", "Client id"}, {"uint64", "batch.client_seq", "Client sequence"},
  {"uint16", "batch.conditions", "Conditions"}, {"uint32", "batch.ops", "Operations"},
  {"uint16", "batch.window", "Session window"}, {"uint8", "condition.kind", "Condition", base.HEX, {[1] = "absent",
  [2] = "exists", [3] = "written under a sequence number"}}, {"uint64", "detail", "Lease or end of a batch"},
  {"uint64", "entry.index", "Index"}, {"bytes", "entry.payload", "Payload"}, {"uint64", "entry.term", "Term"},
  {"uint32", "error.condition", "Failed condition"}, {"uint8", "error.effect", "Effect on the write", base.DEC,
  {[0] = "none", [1] = "not_applied", [2] = "applied", [3] = "unknown"}},
  {"string", "error.leader", "Leader's address"}, {"string", "error.message", "Message"},
  {"uint64", "error.present", "Present sequence"}, {"uint32", "error.retry_after_ms", "Retry after (ms)"},
  {"uint64", "first_seq", "First sequence"}, {"string", "hello.cluster", "Cluster"},
  {"uint8", "hello.max_version", "Highest version"}, {"uint8", "hello.min_version", "Lowest version"},
  {"string", "hello.name", "Name"}, {"uint64", "hello.node", "Node"}, {"uint8", "hello.redirect", "Redirect writes"},
  {"uint64", "index", "Log index"}, {"string", "json", "Document"}, {"string", "key", "Key"},
  {"uint64", "last_seq", "Last sequence"}, {"uint8", "lease.change", "Change of leases", base.HEX, {[1] = "grant",
  [2] = "revoke", [3] = "clock"}}, {"uint32", "lease.count", "Leases"},
  {"uint8", "lease.flags", "Lease flags", base.HEX}, {"uint64", "lease.id", "Lease"},
  {"uint64", "lease.remaining_ms", "Remaining (ms)"}, {"uint64", "lease.ttl_ms", "Time to live (ms)"},
  {"uint8", "member.role", "Role", base.DEC, {[1] = "voter", [2] = "learner"}}, {"bool", "monitor.keys", "With keys"},
  {"uint32", "monitor.one_in", "One in"},
  {"uint64", "monitor.opcodes", "Opcodes (bit n = opcode n, 0 = all)", base.HEX},
  {"uint32", "monitor.outcome", "Outcome", base.HEX}, {"uint32", "monitor.us_min", "Least time (µs)"},
  {"uint32", "multi_get.keys", "Keys"}, {"uint8", "op.kind", "Operation", base.HEX, {[1] = "PUT", [2] = "DELETE",
  [3] = "DELETE_RANGE", [4] = "transaction", [128] = "no-op", [129] = "REGISTER", [130] = "membership", [131] = "users",
  [132] = "history floor", [133] = "leases", [134] = "KEYS"}}, {"uint8", "peer.blank", "Blank"},
  {"string", "peer.client_address", "Client address"}, {"uint64", "peer.cluster_uid", "Cluster uid", base.HEX},
  {"uint64", "peer.features", "Features", base.HEX}, {"uint64", "peer.incarnation", "Incarnation", base.HEX},
  {"uint64", "peer.known", "Known as incarnation", base.HEX}, {"uint8", "peer.lane", "Lane", base.DEC, {[1] = "raft",
  [2] = "bulk"}}, {"uint32", "peer.list", "Check of the initial list", base.HEX},
  {"string", "peer.peer_address", "Peer address"}, {"uint64", "peer.wanted", "Wanted node"},
  {"uint64", "propose.applied", "Applied index"}, {"uint32", "propose.batch", "Refused batch"},
  {"uint32", "propose.batches", "Batches"}, {"uint32", "propose.decided", "Decided batches"},
  {"uint64", "propose.first", "First index"}, {"string", "propose.message", "Message of the refusal"},
  {"uint64", "propose.number", "Proposal"}, {"uint32", "propose.pause_ms", "Pause in ms"},
  {"uint32", "propose.refusals", "Refusals"}, {"uint8", "propose.requires_login", "Login required"},
  {"uint64", "propose.run", "Run", base.HEX}, {"uint32", "propose.status", "Status of the refusal"},
  {"uint64", "propose.wait_for", "Entry to wait for"}, {"uint64", "read", "Read"},
  {"uint8", "read.answered", "Answered"}, {"uint8", "region.change", "Change of regions", base.HEX, {[1] = "reserve",
  [2] = "split", [3] = "begin", [4] = "locate", [5] = "shrink"}}, {"uint64", "region.id", "Region"},
  {"uint32", "scan.count", "Entries"}, {"string", "scan.end", "End"}, {"uint16", "scan.flags", "Scan flags", base.HEX},
  {"uint32", "scan.limit", "Limit"}, {"uint32", "scan.max_bytes", "Byte limit"},
  {"string", "scan.resume", "Resume key"}, {"string", "scan.start", "Start or prefix"}, {"uint64", "seq", "Sequence"},
  {"uint32", "session.window", "Window"}, {"uint64", "snapshot", "Snapshot"},
  {"uint8", "snapshot.answer", "Answer", base.DEC, {[1] = "go on", [2] = "installed", [3] = "refused"}},
  {"bytes", "snapshot.data", "Data"}, {"uint32", "snapshot.data_crc", "CRC32C of the data", base.HEX},
  {"bytes", "snapshot.description", "Description"}, {"uint64", "snapshot.membership_index", "Membership of index"},
  {"uint64", "snapshot.offset", "Offset"}, {"string", "snapshot.reason", "Reason"},
  {"uint64", "snapshot.stream_bytes", "Bytes of the stream"}, {"uint64", "snapshot.transfer", "Transfer"},
  {"uint64", "stale.age_ms", "Age (ms)"}, {"uint8", "trace.kind", "What", base.DEC, {[1] = "events", [2] = "slow log",
  [3] = "one request", [4] = "clients"}}, {"uint64", "trace.request_id", "Of request id"},
  {"uint8", "txn.is", "Operator", base.HEX, {[1] = "=", [2] = "!=", [3] = "<", [4] = ">"}},
  {"uint8", "txn.is_range", "Range"}, {"uint8", "txn.op", "Operation", base.HEX, {[1] = "PUT", [2] = "DELETE",
  [4] = "transaction", [5] = "DELETE_EACH", [6] = "READ", [7] = "PUT_LEASED", [8] = "UPDATE"}},
  {"uint8", "txn.read_flags", "Read flags", base.HEX}, {"uint8", "txn.result", "Result of", base.HEX, {[1] = "put",
  [2] = "DELETE", [4] = "transaction", [6] = "READ"}}, {"uint8", "txn.result_flags", "Result flags", base.HEX},
  {"uint8", "txn.succeeded", "All compares hold"}, {"uint8", "txn.target", "Compared property", base.HEX,
  {[1] = "value", [2] = "version", [3] = "created", [4] = "sequence", [5] = "lease"}},
  {"uint8", "txn.update_flags", "Update flags", base.HEX}, {"string", "user", "User"}, {"bytes", "value", "Value"},
  {"uint8", "version", "Version"}, {"uint8", "vote.granted", "Granted"}, {"uint64", "vote.last_index", "Last index"},
  {"uint64", "vote.last_term", "Last term"}, {"uint8", "vote.transfer", "Asked for by the leader"},
  {"uint32", "watch.changes", "Changes"}, {"uint64", "watch.floor", "Start of the history"},
  {"uint64", "watch.from", "From sequence"}, {"uint8", "watch.kind", "Change", base.HEX, {[1] = "PUT", [2] = "DELETE",
  [3] = "DELETE_RANGE"}}, {"uint64", "watch.through", "Complete up to sequence"},
  {"uint32", "watch.wait_ms", "Wait (ms)"}})
LAYOUTS.batch = {{1, "version"}, {1, "flags"}, {2, "window", "batch.window"}, {4, "ops", "batch.ops"},
  {8, "client_id", "batch.client_id"}, {8, "client_seq", "batch.client_seq"},
  {"case", "flags", "", {[1] = {{2, "conditions", "batch.conditions"},
  {"list", "conditions", {"{expect} {key}"}, {{1, "expect", "condition.kind"},
  {"case", "expect", "", {[1] = {{0, "key"}, {"key", "key", "key", "key"}}, [2] = {{0, "key"},
  {"key", "key", "key", "key"}}, [3] = {{0, "key"}, {"key", "key", "key", "key"}, {0, "seq"}}}}}}},
  [3] = {{2, "conditions", "batch.conditions"},
  {"list", "conditions", {"{expect} {key}"}, {{1, "expect", "condition.kind"},
  {"case", "expect", "", {[1] = {{0, "key"}, {"key", "key", "key", "key"}}, [2] = {{0, "key"},
  {"key", "key", "key", "key"}}, [3] = {{0, "key"}, {"key", "key", "key", "key"}, {0, "seq"}}}}}}}, others = {}}},
  {"list", "ops", {"{op} {key}", "{op} {start}..{end}", "{op}"}, {{1, "op", "op.kind"},
  {"case", "op", "", {[1] = {{0, "key"}, {"key", "key", "key", "key"}, {0, "value"},
  {"value", "value", "value", "value"}}, [2] = {{0, "key"}, {"key", "key", "key", "key"}}, [3] = {{0, "start"},
  {"key", "start", "scan.start", "start"}, {0, "end"}, {"key", "end", "scan.end", "end"}}, [4] = {{0, "part"},
  {"part", "part", "", {{"nested", "txn"}}}}, [128] = {}, [129] = {}, [130] = {{0, "part"}, {"part", "part", "", {{1},
  {1, "members"}, {"list", "members", {"Member {node}, {role}"}, {{8, "node", "hello.node"},
  {8, "incarnation", "peer.incarnation"}, {1, "role", "member.role"}, {2, "peer_address"}, {2, "client_address"},
  {"text", "peer_address", "peer.peer_address", "peer_address"},
  {"text", "client_address", "peer.client_address", "client_address"}}}}}}, [131] = {{0, "change"},
  {"access", "change", "", "change"}}, [132] = {{8, "seq", "watch.floor"}}, [133] = {{0, "part"},
  {"part", "part", "", {{1, "change", "lease.change"}, {"case", "change", "", {[1] = {{0, "id"}, {0, "ttl_ms"},
  {0, "user"}, {"text", "user", "user", "user"}}, [2] = {{0, "id"}, {0, "user"}, {"text", "user", "user", "user"}},
  [3] = {{0, "now_ms"}, {0, "rounds"}, {"list", "rounds", {""}, {{0, "round"}}}, {0, "ids"},
  {"list", "ids", {""}, {{0, "step"}}}}}}}}}, [134] = {{0, "part"},
  {"part", "part", "", {{1, "change", "region.change"}, {"case", "change", "", {[1] = {{0, "above"}},
  [2] = {{0, "region"}, {0, "epoch"}, {0, "members_at"}, {0, "start"}, {"key", "start", "scan.start", "start"},
  {0, "end"}, {"key", "end", "scan.end", "end"}, {0, "leader"}, {"text", "leader", "error.leader", "leader"},
  {0, "addresses"}, {"list", "addresses", {""}, {{0, "length"}, {"text", "", "peer.client_address", "length"}}},
  {0, "region"}, {0, "epoch"}, {0, "members_at"}, {0, "start"}, {"key", "start", "scan.start", "start"}, {0, "end"},
  {"key", "end", "scan.end", "end"}, {0, "leader"}, {"text", "leader", "error.leader", "leader"}, {0, "addresses"},
  {"list", "addresses", {""}, {{0, "length"}, {"text", "", "peer.client_address", "length"}}}, {0, "first_leader"},
  {0, "first_uid"}, {0, "uid"}, {0, "part"}, {"part", "part", "", {{1}, {1, "members"},
  {"list", "members", {"Member {node}, {role}"}, {{8, "node", "hello.node"}, {8, "incarnation", "peer.incarnation"},
  {1, "role", "member.role"}, {2, "peer_address"}, {2, "client_address"},
  {"text", "peer_address", "peer.peer_address", "peer_address"},
  {"text", "client_address", "peer.client_address", "client_address"}}}}}}, [3] = {{0, "region"}, {0, "epoch"},
  {0, "members_at"}, {0, "start"}, {"key", "start", "scan.start", "start"}, {0, "end"},
  {"key", "end", "scan.end", "end"}, {0, "leader"}, {"text", "leader", "error.leader", "leader"}, {0, "addresses"},
  {"list", "addresses", {""}, {{0, "length"}, {"text", "", "peer.client_address", "length"}}}, {0, "region"},
  {0, "epoch"}, {0, "members_at"}, {0, "start"}, {"key", "start", "scan.start", "start"}, {0, "end"},
  {"key", "end", "scan.end", "end"}, {0, "leader"}, {"text", "leader", "error.leader", "leader"}, {0, "addresses"},
  {"list", "addresses", {""}, {{0, "length"}, {"text", "", "peer.client_address", "length"}}}, {0, "first_leader"},
  {0, "first_uid"}}, [4] = {{0, "region"}, {0, "epoch"}, {0, "members_at"}, {0, "start"},
  {"key", "start", "scan.start", "start"}, {0, "end"}, {"key", "end", "scan.end", "end"}, {0, "leader"},
  {"text", "leader", "error.leader", "leader"}, {0, "addresses"}, {"list", "addresses", {""}, {{0, "length"},
  {"text", "", "peer.client_address", "length"}}}}, [5] = {{0, "end"}, {"key", "end", "scan.end", "end"}}}}}}}}}}}}
LAYOUTS.stale = {{8, "applied_index", "index"}, {8, "age_ms", "stale.age_ms"}}
LAYOUTS.details = {{4, "details"}, {4}, {"list", "details", {""}, {{8, "number", "detail"}}}}
LAYOUTS.error = {{4, "retry_after_ms", "error.retry_after_ms"}, {1, "effect", "error.effect"}, {1}, {2, "leader"},
  {"text", "leader", "error.leader", "leader"}, {"case", "status", "", {[29] = {{8, "index", "index"},
  {8, "applied", "applied"}, {8, "present", "error.present"}, {4, "condition", "error.condition"}, {4}},
  [46] = {{2, "part"}, {"case", "part", "", {[0] = {}, others = {{"part", "part", "", {{0, "region"}, {0, "epoch"},
  {0, "members_at"}, {0, "start"}, {"key", "start", "scan.start", "start"}, {0, "end"},
  {"key", "end", "scan.end", "end"}, {0, "leader"}, {"text", "leader", "error.leader", "leader"}, {0, "addresses"},
  {"list", "addresses", {""}, {{0, "length"}, {"text", "", "peer.client_address", "length"}}}}}}}}}, others = {}}},
  {"document", "message", "error.message"}}
LAYOUTS.txn = {{0, "compares"}, {"list", "compares", {"If {target} {is}: {key}"}, {{1, "target", "txn.target"},
  {1, "is", "txn.is"}, {0, "key"}, {"key", "key", "key", "key"}, {1, "is_range", "txn.is_range"},
  {"case", "is_range", "", {[0] = {}, [1] = {{0, "end"}, {"key", "end", "scan.end", "end"}}}},
  {"case", "target", "", {[1] = {{0, "value"}, {"value", "value", "value", "value"}}, others = {{0, "number"}}}}}},
  {0, "then_ops"}, {"list", "then_ops", {"Then {op} {key}", "Then {op}"}, {{1, "op", "txn.op"},
  {"case", "op", "", {[1] = {{0, "key"}, {"key", "key", "key", "key"}, {0, "value"},
  {"value", "value", "value", "value"}}, [2] = {{0, "key"}, {"key", "key", "key", "key"}}, [4] = {{"nested", "txn"}},
  [5] = {{0, "key"}, {"key", "key", "key", "key"}, {0, "end"}, {"key", "end", "scan.end", "end"}}, [6] = {{0, "key"},
  {"key", "key", "key", "key"}, {1, "is_range", "txn.is_range"}, {"case", "is_range", "", {[0] = {}, [1] = {{0, "end"},
  {"key", "end", "scan.end", "end"}}}}, {0, "limit"}, {1, "", "txn.read_flags", {"keys_only", "count", "has_snapshot"}},
  {"case", "has_snapshot", "", {[0] = {}, [1] = {{0, "snapshot"}}}}}, [7] = {{0, "key"}, {"key", "key", "key", "key"},
  {0, "value"}, {"value", "value", "value", "value"}, {0, "lease"}}, [8] = {{0, "key"}, {"key", "key", "key", "key"},
  {1, "", "txn.update_flags", {"has_value", "has_lease"}}, {"case", "has_value", "", {[0] = {}, [1] = {{0, "value"},
  {"value", "value", "value", "value"}}}}, {"case", "has_lease", "", {[0] = {}, [1] = {{0, "lease"}}}}}}}}},
  {0, "else_ops"}, {"list", "else_ops", {"Else {op} {key}", "Else {op}"}, {{1, "op", "txn.op"},
  {"case", "op", "", {[1] = {{0, "key"}, {"key", "key", "key", "key"}, {0, "value"},
  {"value", "value", "value", "value"}}, [2] = {{0, "key"}, {"key", "key", "key", "key"}}, [4] = {{"nested", "txn"}},
  [5] = {{0, "key"}, {"key", "key", "key", "key"}, {0, "end"}, {"key", "end", "scan.end", "end"}}, [6] = {{0, "key"},
  {"key", "key", "key", "key"}, {1, "is_range", "txn.is_range"}, {"case", "is_range", "", {[0] = {}, [1] = {{0, "end"},
  {"key", "end", "scan.end", "end"}}}}, {0, "limit"}, {1, "", "txn.read_flags", {"keys_only", "count", "has_snapshot"}},
  {"case", "has_snapshot", "", {[0] = {}, [1] = {{0, "snapshot"}}}}}, [7] = {{0, "key"}, {"key", "key", "key", "key"},
  {0, "value"}, {"value", "value", "value", "value"}, {0, "lease"}}, [8] = {{0, "key"}, {"key", "key", "key", "key"},
  {1, "", "txn.update_flags", {"has_value", "has_lease"}}, {"case", "has_value", "", {[0] = {}, [1] = {{0, "value"},
  {"value", "value", "value", "value"}}}}, {"case", "has_lease", "", {[0] = {}, [1] = {{0, "lease"}}}}}}}}}}
LAYOUTS.txn_result = {{0, "seq"}, {1, "succeeded", "txn.succeeded"}, {0, "ops"},
  {"list", "ops", {"{kind}"}, {{1, "kind", "txn.result"}, {"case", "kind", "", {[1] = {}, [2] = {{0, "count"}},
  [4] = {{"nested", "txn_result"}}, [6] = {{1, "", "txn.result_flags", {"more", "has_count"}},
  {"case", "has_count", "", {[0] = {{0, "entries"}}, [1] = {{0, "count"}, {0, "entries"}}}},
  {"list", "entries", {"Entry {key}"}, {{0, "key"}, {"key", "key", "key", "key"}, {0, "value"},
  {"value", "value", "value", "value"}, {0, "version"}, {0, "created"}, {0, "modified"}, {0, "lease"}}}}}}}}}
LAYOUTS[0x01] = {{1, "min_version", "hello.min_version"}, {1, "max_version", "hello.max_version"}, {2, "name"},
  {2, "cluster"}, {1}, {1, "redirect", "hello.redirect"}, {"text", "name", "hello.name", "name"},
  {"text", "cluster", "hello.cluster", "cluster"}}
LAYOUTS[0x81] = {{1, "version", "version"}, {3}, {4, "max_frame_bytes"}, {4, "max_key_bytes"}, {4, "max_value_bytes"},
  {4, "max_batch_bytes"}, {4, "max_batch_ops"}, {4, "max_in_flight"}, {4, "max_scan_bytes"}, {4, "default_deadline_ms"},
  {4, "max_deadline_ms"}, {4, "idle_timeout_ms"}, {4, "snapshot_ttl_ms"}, {8, "node_id", "hello.node"}, {2, "cluster"},
  {2, "server"}, {4}, {"text", "cluster", "hello.cluster", "cluster"}, {"text", "server", "hello.name", "server"}}
LAYOUTS[0x03] = {{8, "snapshot", "snapshot"}, {"key", "key", "key"}}
LAYOUTS[0x83] = {{8, "seq", "seq"}, {8, "applied", "applied"}, {"case", "seq", "", {[0] = {},
  others = {{"value", "value", "value"}}}}}
LAYOUTS[0x04] = {{"batch", "batch"}}
LAYOUTS[0x84] = {{8, "index", "index"}, {8, "first_seq", "first_seq"}, {8, "last_seq", "last_seq"}}
LAYOUTS[0x05] = {{"batch", "batch"}}
LAYOUTS[0x85] = {{8, "index", "index"}, {8, "first_seq", "first_seq"}, {8, "last_seq", "last_seq"}}
LAYOUTS[0x06] = {{"batch", "batch"}}
LAYOUTS[0x86] = {{8, "index", "index"}, {8, "first_seq", "first_seq"}, {8, "last_seq", "last_seq"}}
LAYOUTS[0x07] = {{8, "snapshot", "snapshot"}, {4, "limit", "scan.limit"}, {4, "max_bytes", "scan.max_bytes"},
  {2, "", "scan.flags", {"keys_only", "prefix", "reverse"}}, {2, "start"}, {2, "end"}, {2, "resume"},
  {"case", "prefix", "", {[0] = {{"key", "start", "scan.start", "start"}, {"key", "end", "scan.end", "end"}},
  [1] = {{"key", "prefix", "scan.start", "start"}}}}, {"key", "resume", "scan.resume", "resume"}}
LAYOUTS[0x87] = {{8, "snapshot", "snapshot"}, {8, "applied", "applied"}, {4, "entries", "scan.count"},
  {2, "", "scan.flags", {"keys_only"}}, {2, "resume"}, {"case", "resume", "", {[0] = {},
  others = {{"key", "resume", "scan.resume", "resume"}, {"padding"}}}},
  {"list", "entries", {"Entry {key}"}, {{8, "seq", "seq"}, {4, "key"}, {4, "value"}, {"key", "key", "key", "key"},
  {"value", "value", "value", "value"}, {"padding"}}}}
LAYOUTS[0x88] = {{"document", "document", "json"}}
LAYOUTS[0x89] = {{"document", "document", "json"}}
LAYOUTS[0x8a] = {{8, "client_id", "batch.client_id"}, {8, "applied", "applied"}, {4, "window", "session.window"}, {4}}
LAYOUTS[0x8b] = {{"document", "document", "json"}}
LAYOUTS[0x0c] = {{1, "command", "admin.kind"}, {5}, {2, "content"},
  {"case", "command", "", {[1] = {{8, "node", "hello.node"}, {"text", "peer_address", "admin.address", "content"}},
  [4] = {{8, "node", "hello.node"}}, [5] = {{8}, {"text", "dir", "admin.path", "content"}},
  [6] = {{8, "rate", "admin.rate"}}, [7] = {{8, "start"}, {"key", "start", "scan.start", "start"},
  {"key", "end", "scan.end"}}, [8] = {{8}, {"access", "change", "", "content"}}, [9] = {{8, "floor", "watch.floor"}},
  [10] = {{8, "by"}, {"text", "client", "", "content"}}, [11] = {{8, "above", "region.id"}}, [12] = {{8},
  {"key", "key", "key"}}, [13] = {{8, "child", "region.id"}, {8, "leader", "hello.node"}, {"key", "key", "key"}},
  [14] = {{8, "region", "region.id"}}, [15] = {{8, "incarnation", "peer.incarnation"}}, [16] = {{8}, {0, "region"},
  {0, "epoch"}, {0, "members_at"}, {0, "start"}, {"key", "start", "scan.start", "start"}, {0, "end"},
  {"key", "end", "scan.end", "end"}, {0, "leader"}, {"text", "leader", "error.leader", "leader"}, {0, "addresses"},
  {"list", "addresses", {""}, {{0, "length"}, {"text", "", "peer.client_address", "length"}}}},
  others = {{8, "node", "hello.node"}}}}}
LAYOUTS[0x8c] = {{8, "index", "index"}, {8, "first_seq", "first_seq"}, {8, "last_seq", "last_seq"}}
LAYOUTS[0x0d] = {{8, "snapshot", "snapshot"}, {4, "keys", "multi_get.keys"}, {4}, {"list", "keys", {""}, {{2, "length"},
  {"key", "", "key", "length"}}}}
LAYOUTS[0x8d] = {{8, "at", "applied"}, {4, "values", "multi_get.keys"}, {4},
  {"list", "values", {""}, {{8, "seq", "seq"}, {4, "value"}, {4}, {"case", "seq", "", {[0] = {},
  others = {{"value", "value", "value", "value"}, {"padding"}}}}}}}
LAYOUTS[0x0e] = {{2, "user"}, {2, "token"}, {4}, {"text", "user", "user", "user"}, {"secret", "token", "", "token"}}
LAYOUTS[0x0f] = {{1, "what", "trace.kind"}, {7}, {"case", "what", "", {[3] = {{8, "id", "trace.request_id"}},
  others = {{8, "id", "trace.request_id"}}}}}
LAYOUTS[0x8f] = {{"dump", "document", "json"}}
LAYOUTS[0x10] = {{8, "opcodes", "monitor.opcodes"}, {4, "one_in", "monitor.one_in"}, {4, "us_min", "monitor.us_min"},
  {4, "outcome", "monitor.outcome"}, {1, "keys", "monitor.keys"}, {3}, {"key", "prefix"}}
LAYOUTS[0x90] = {{"document", "document", "json"}}
LAYOUTS[0x91] = {{"document", "document", "json"}}
LAYOUTS[0x12] = {{"batch", "batch"}}
LAYOUTS[0x92] = {{0, "seq"}, {1, "succeeded", "txn.succeeded"}, {0, "ops"},
  {"list", "ops", {"{kind}"}, {{1, "kind", "txn.result"}, {"case", "kind", "", {[1] = {}, [2] = {{0, "count"}},
  [4] = {{"nested", "txn_result"}}, [6] = {{1, "", "txn.result_flags", {"more", "has_count"}},
  {"case", "has_count", "", {[0] = {{0, "entries"}}, [1] = {{0, "count"}, {0, "entries"}}}},
  {"list", "entries", {"Entry {key}"}, {{0, "key"}, {"key", "key", "key", "key"}, {0, "value"},
  {"value", "value", "value", "value"}, {0, "version"}, {0, "created"}, {0, "modified"}, {0, "lease"}}}}}}}}}
LAYOUTS[0x13] = {{8, "from", "watch.from"}, {4, "wait_ms", "watch.wait_ms"}, {4, "max_bytes", "scan.max_bytes"}, {2},
  {2, "start"}, {2, "end"}, {2}, {"key", "start", "scan.start", "start"}, {"key", "end", "scan.end", "end"}}
LAYOUTS[0x93] = {{8, "through", "watch.through"}, {8, "floor", "watch.floor"}, {4, "changes", "watch.changes"}, {4},
  {"list", "changes", {"{kind} {key}", "{kind}"}, {{0, "seq_step"}, {1, "kind", "watch.kind"}, {0, "key"},
  {"key", "key", "key", "key"}, {"case", "kind", "", {[1] = {{0, "value"}, {"value", "value", "value", "value"},
  {0, "version"}, {0, "age"}, {0, "lease"}}, [2] = {}, [3] = {{0, "end"}, {"key", "end", "scan.end", "end"}}}}}}}
LAYOUTS[0x14] = {{8, "id", "lease.id"}, {8, "ttl_ms", "lease.ttl_ms"}}
LAYOUTS[0x94] = {{8, "applied", "applied"}, {4, "leases", "lease.count"}, {4, "keys", "multi_get.keys"}, {7},
  {1, "", "lease.flags", {"more"}}, {"list", "leases", {"Lease {id}"}, {{8, "id", "lease.id"},
  {8, "ttl_ms", "lease.ttl_ms"}, {8, "remaining_ms", "lease.remaining_ms"}}}, {"list", "keys", {""}, {{2, "length"},
  {"key", "", "key", "length"}}}}
LAYOUTS[0x15] = {{8, "id", "lease.id"}}
LAYOUTS[0x95] = {{8, "index", "index"}, {8, "first_seq", "first_seq"}, {8, "last_seq", "last_seq"}}
LAYOUTS[0x16] = {{4, "leases", "lease.count"}, {4}, {"list", "leases", {""}, {{8, "id", "lease.id"}}}}
LAYOUTS[0x96] = {{8, "applied", "applied"}, {4, "leases", "lease.count"}, {4, "keys", "multi_get.keys"}, {7},
  {1, "", "lease.flags", {"more"}}, {"list", "leases", {"Lease {id}"}, {{8, "id", "lease.id"},
  {8, "ttl_ms", "lease.ttl_ms"}, {8, "remaining_ms", "lease.remaining_ms"}}}, {"list", "keys", {""}, {{2, "length"},
  {"key", "", "key", "length"}}}}
LAYOUTS[0x17] = {{8, "id", "lease.id"}, {7}, {1, "", "lease.flags", {"with_keys"}}}
LAYOUTS[0x97] = {{8, "applied", "applied"}, {4, "leases", "lease.count"}, {4, "keys", "multi_get.keys"}, {7},
  {1, "", "lease.flags", {"more"}}, {"list", "leases", {"Lease {id}"}, {{8, "id", "lease.id"},
  {8, "ttl_ms", "lease.ttl_ms"}, {8, "remaining_ms", "lease.remaining_ms"}}}, {"list", "keys", {""}, {{2, "length"},
  {"key", "", "key", "length"}}}}
LAYOUTS[0x18] = {{8, "after", "lease.id"}}
LAYOUTS[0x98] = {{8, "applied", "applied"}, {4, "leases", "lease.count"}, {4, "keys", "multi_get.keys"}, {7},
  {1, "", "lease.flags", {"more"}}, {"list", "leases", {"Lease {id}"}, {{8, "id", "lease.id"},
  {8, "ttl_ms", "lease.ttl_ms"}, {8, "remaining_ms", "lease.remaining_ms"}}}, {"list", "keys", {""}, {{2, "length"},
  {"key", "", "key", "length"}}}}
LAYOUTS[0x99] = {{"document", "document", "json"}}
LAYOUTS[0x40] = {{1, "min_version", "hello.min_version"}, {1, "max_version", "hello.max_version"},
  {1, "lane", "peer.lane"}, {1, "blank", "peer.blank"}, {4, "list", "peer.list"},
  {"features", "features", "peer.features"}, {8, "node", "hello.node"}, {8, "incarnation", "peer.incarnation"},
  {8, "wanted", "peer.wanted"}, {8, "cluster_uid", "peer.cluster_uid"}, {2, "cluster"}, {2, "peer_address"},
  {2, "client_address"}, {2, "software"}, {"text", "cluster", "hello.cluster", "cluster"},
  {"text", "peer_address", "peer.peer_address", "peer_address"},
  {"text", "client_address", "peer.client_address", "client_address"}, {"text", "software", "hello.name", "software"}}
LAYOUTS[0xc0] = {{1, "version", "version"}, {1, "blank", "peer.blank"}, {6}, {"features", "features", "peer.features"},
  {8, "node", "hello.node"}, {8, "incarnation", "peer.incarnation"}, {8, "known", "peer.known"},
  {8, "cluster_uid", "peer.cluster_uid"}, {2, "cluster"}, {2, "peer_address"}, {2, "client_address"}, {2, "software"},
  {"text", "cluster", "hello.cluster", "cluster"}, {"text", "peer_address", "peer.peer_address", "peer_address"},
  {"text", "client_address", "peer.client_address", "client_address"}, {"text", "software", "hello.name", "software"}}
LAYOUTS[0x41] = {{8, "last_index", "vote.last_index"}, {8, "last_term", "vote.last_term"}}
LAYOUTS[0x42] = {{1, "granted", "vote.granted"}, {7}}
LAYOUTS[0x43] = {{8, "last_index", "vote.last_index"}, {8, "last_term", "vote.last_term"},
  {1, "by_transfer", "vote.transfer"}, {7}}
LAYOUTS[0x44] = {{1, "granted", "vote.granted"}, {7}}
LAYOUTS[0x45] = {{8, "session", "append.session"}, {8, "round", "append.round"}, {8, "prev_index", "append.prev_index"},
  {8, "prev_term", "append.prev_term"}, {8, "commit", "append.commit"}, {4, "entries", "append.entries"}, {4},
  {"list", "entries", {"Entry {index}"}, {{8, "index", "entry.index"}, {8, "term", "entry.term"}, {4, "payload"}, {4},
  {"payload", "payload", "entry.payload", "payload"}, {"padding"}}}}
LAYOUTS[0x46] = {{8, "session", "append.session"}, {8, "round", "append.round"}, {1, "answer", "append.answer"},
  {1, "pressure", "append.pressure"}, {6}, {"case", "answer", "", {[1] = {{8, "matched", "append.matched"}},
  [2] = {{8, "prev_index", "append.prev_index"}, {8, "conflict_term", "append.conflict_term"},
  {8, "conflict_index", "append.conflict_index"}}}}}
LAYOUTS[0x47] = {{8, "read", "read"}}
LAYOUTS[0x48] = {{8, "read", "read"}, {1, "answered", "read.answered"}, {7},
  {"case", "answered", "", {[0] = {{8, "index", "index"}}, [1] = {{8, "index", "index"}}}}}
LAYOUTS[0x49] = {{8, "session", "append.session"}, {8, "transfer", "snapshot.transfer"},
  {8, "offset", "snapshot.offset"}, {4, "data_crc", "snapshot.data_crc"}, {4, "description"},
  {"case", "description", "", {[0] = {}, others = {{8, "index", "index"}, {8, "term", "entry.term"},
  {8, "membership_index", "snapshot.membership_index"}, {8, "stream_bytes", "snapshot.stream_bytes"}, {4, "body"}, {4},
  {"part", "description", "", {{1}, {1, "members"},
  {"list", "members", {"Member {node}, {role}"}, {{8, "node", "hello.node"}, {8, "incarnation", "peer.incarnation"},
  {1, "role", "member.role"}, {2, "peer_address"}, {2, "client_address"},
  {"text", "peer_address", "peer.peer_address", "peer_address"},
  {"text", "client_address", "peer.client_address", "client_address"}}}}}, {"padding"},
  {"value", "body", "snapshot.description", "body"}, {"padding"}}}}, {"value", "data", "snapshot.data"}}
LAYOUTS[0x4a] = {{8, "session", "append.session"}, {8, "transfer", "snapshot.transfer"},
  {1, "answer", "snapshot.answer"}, {7}, {"case", "answer", "", {[1] = {{8, "next_offset", "snapshot.offset"}},
  [2] = {{8, "installed_index", "index"}}, [3] = {{"document", "refused", "snapshot.reason"}}}}}
LAYOUTS[0x4c] = {{8, "cluster_uid", "peer.cluster_uid"}, {1}, {1, "members"},
  {"list", "members", {"Member {node}, {role}"}, {{8, "node", "hello.node"}, {8, "incarnation", "peer.incarnation"},
  {1, "role", "member.role"}, {2, "peer_address"}, {2, "client_address"},
  {"text", "peer_address", "peer.peer_address", "peer_address"},
  {"text", "client_address", "peer.client_address", "client_address"}}}}
LAYOUTS[0xcd] = {{1, "blank", "peer.blank"}, {7}, {8, "known", "peer.known"}, {8, "cluster_uid", "peer.cluster_uid"}}
LAYOUTS[0x4e] = {{8, "cluster_uid", "peer.cluster_uid"}}
LAYOUTS[0x4f] = {{8, "run", "propose.run"}, {8, "number", "propose.number"}, {8, "applied_index", "propose.applied"},
  {4, "batches", "propose.batches"}, {1, "requires_login", "propose.requires_login"}, {3},
  {"list", "batches", {"Proposed batch"}, {{4, "payload"}, {4}, {"payload", "payload", "entry.payload", "payload"},
  {"padding"}}}}
LAYOUTS[0x50] = {{8, "run", "propose.run"}, {8, "number", "propose.number"}, {8, "first_index", "propose.first"},
  {8, "wait_for", "propose.wait_for"}, {4, "pause_ms", "propose.pause_ms"}, {4, "decided", "propose.decided"},
  {4, "refusals", "propose.refusals"}, {4},
  {"list", "refusals", {"Refusal of batch {batch}"}, {{4, "batch", "propose.batch"}, {4, "status", "propose.status"},
  {4, "retry_after_ms"}, {4, "message"}, {"text", "message", "propose.message", "message"}, {"padding"}}}}
-- End of the generated tables.

-- PULSE has no layout in src/proto/layout.
PEER_OPCODES[0x52] = "PULSE"
LAYOUTS[0x52] = {}
for row, field in ipairs({
  {"sent_at", "Sent at (ns)"}, {"echo", "Echo (ns)"}, {"held_ns", "Echo held for (ns)"}, {"applied", "Applied index"},
  {"sync_ns", "Log sync (ns)"}, {"reach", "Reached voters"}, {"distance_ns", "Distance to a majority (ns)"},
  {"rest_ns", "Time until the next move (ns)"}, {"chosen_term", "Term chosen by an operator"},
}) do
  fields({{"uint64", "pulse." .. field[1], field[2]}})
  LAYOUTS[0x52][row] = {8, field[1], "pulse." .. field[1]}
end
fields({{"uint8", "pulse.flags", "Health", base.HEX,
  {[0] = "no flags", [1] = "serves", [2] = "may lead", [3] = "serves, may lead", [4] = "receiving",
   [5] = "serves, receiving", [6] = "may lead, receiving", [7] = "serves, may lead, receiving"}}})
table.insert(LAYOUTS[0x52], {7})
table.insert(LAYOUTS[0x52], {1, "flags", "pulse.flags"})

-- NOTICE has none either. Its membership is not decoded.
PEER_OPCODES[0x54] = "NOTICE"
fields({{"uint64", "notice.applied", "Applied index"}, {"uint64", "notice.removed_at", "Index of the removal"},
  {"bool", "notice.leads", "Sender leads"}, {"bytes", "notice.members", "Membership"}})
LAYOUTS[0x54] = {{8, "applied", "notice.applied"}, {8, "removed_at", "notice.removed_at"}, {7},
  {1, "leads", "notice.leads"}, {"value", "members", "notice.members"}}

-- The bodies of SURVEY are JSON.
fields({{"string", "survey.json", "JSON"}})
for opcode, name in pairs({[0x53] = "SURVEY", [0xd3] = "SURVEY reply"}) do
  PEER_OPCODES[opcode] = name
  LAYOUTS[opcode] = {{"text", "json", "survey.json"}}
end

local HEADER = 24
local CHANGES = { [1] = "add", [2] = "delete", [3] = "grant", [4] = "token", [5] = "require", [6] = "session",
  [7] = "role", [8] = "permit", [9] = "assign", [10] = "require for", [11] = "alarm" }

fields({
  {"uint32", "length", "Length"},
  {"uint8", "opcode", "Opcode", base.HEX},
  {"bool", "reply", "Reply"},
  {"uint16", "flags", "Flags", base.HEX},
  {"bool", "stale", "Stale read"},
  {"bool", "explain", "To be explained"},
  {"uint8", "users.kind", "Change of users", base.DEC, CHANGES},
  {"uint64", "request_id", "Request id"},
  {"uint32", "deadline_ms", "Deadline (ms)"},
  {"uint32", "status", "Status", base.DEC, STATUS},
  {"uint32", "crc", "CRC32C", base.HEX},
  {"bool", "crc_good", "CRC32C is good"},
  {"string", "inline", "Text"},
  {"uint64", "term", "Term"},
  {"uint16", "peer.keeps_leader_ms", "Keeps to its leader (ms)"},
})
local all = {}
for _, field in pairs(f) do all[#all + 1] = field end
beachdb.fields = all

local bad_crc = ProtoExpert.new("beachdb.bad_crc", "CRC32C does not match", expert.group.CHECKSUM, expert.severity.ERROR)
local malformed = ProtoExpert.new("beachdb.malformed", "The body does not fit its opcode", expert.group.MALFORMED, expert.severity.ERROR)
local failed = ProtoExpert.new("beachdb.failed", "The request failed", expert.group.RESPONSE_CODE, expert.severity.NOTE)
beachdb.experts = { bad_crc, malformed, failed }

-- CRC32C, table-driven; nil where Lua has no bit operations.
local bits = bit32 or bit
local crc_table
if bits then
  crc_table = {}
  for i = 0, 255 do
    local crc = i
    for _ = 1, 8 do
      local low = bits.band(crc, 1)
      crc = bits.rshift(crc, 1)
      if low == 1 then crc = bits.bxor(crc, 0x82F63B78) end
    end
    crc_table[i] = crc
  end
end

local function crc32c(tvb)
  if not crc_table then return nil end
  local bytes = tvb:bytes()
  local crc = 0xFFFFFFFF
  for i = 0, bytes:len() - 1 do
    local byte = bytes:get_index(i)
    if i >= 20 and i < 24 then byte = 0 end
    crc = bits.bxor(crc_table[bits.band(bits.bxor(crc, byte), 0xFF)], bits.rshift(crc, 8))
  end
  -- Some libraries answer with signed numbers.
  return bits.bxor(crc, 0xFFFFFFFF) % 4294967296
end

-- Bytes as text with \xNN escapes, as beachctl shows them.
local function shown(range)
  local out = {}
  local bytes = range:bytes()
  for i = 0, bytes:len() - 1 do
    local b = bytes:get_index(i)
    if b == 0x5C then
      out[#out + 1] = "\\\\"
    elseif b >= 0x20 and b < 0x7F then
      out[#out + 1] = string.char(b)
    else
      out[#out + 1] = string.format("\\x%02x", b)
    end
  end
  return table.concat(out)
end

-- A field of escaped text; nothing for an empty range.
local function text(tvb, at, len, tree, field)
  if len == 0 then return "" end
  local range = tvb(at, len)
  local s = shown(range)
  if field then tree:add(field, range, s) end
  return s
end

local function bytes(tvb, at, len, tree, field)
  if len > 0 then tree:add(field, tvb(at, len)) end
  return len
end

-- LEB128: the value and the offset after it, or nil.
local function varint(tvb, at)
  local value, scale = 0, 1
  while at < tvb:len() do
    local byte = tvb(at, 1):uint()
    value = value + (byte % 128) * scale
    scale = scale * 128
    at = at + 1
    if byte < 128 then return value, at end
  end
  return nil
end

local function padded(n) return n + (-n) % 8 end

-- A change of who may do what: its kind and its user; what tokens are checked with is not shown.
local function users(tvb, at, len, tree)
  if len < 8 or tvb(at + 3, 1):uint() > len - 8 then return "?" end
  local kind, name = tvb(at + 1, 1):uint(), tvb(at + 3, 1):uint()
  tree:add(f["users.kind"], tvb(at + 1, 1))
  return (CHANGES[kind] or "?") .. " " .. text(tvb, at + 8, name, tree, f.user)
end

local walk, info

-- Bytes by what they are: adds them to the tree and returns what the column Info may show.
local function document(tvb, at, len, tree, field)
  local s = len > 0 and tvb(at, len):string() or ""
  if s ~= "" then tree:add(field, tvb(at, len), s) end
  return s
end
local BYTES = {
  text = text, key = text, value = bytes, document = document, dump = document, access = users,
  secret = function() end,
}

function BYTES.batch(tvb, at, len, tree)
  local n, s, part = {}, {}, tvb(at, len):tvb()
  assert(walk(LAYOUTS.batch, part, 0, tree:add(beachdb, part(), "Batch"), n, s) == len)
  return info({ "{key}", "{start}..{end}", "{op}" }, s.first) .. (n.ops > 1 and string.format(" and %d more", n.ops - 1) or "")
end

function BYTES.payload(tvb, at, len, tree, field)
  bytes(tvb, at, len, tree, field)
  -- The protocol does not look into payloads, so one that is no batch is not malformed.
  if len > 0 then pcall(BYTES.batch, tvb, at, len, tree) end
end

-- Reads fields from `at` on, and returns the offset after them. Each is {size or type, name, name in the tree, more}. `n` has the
-- numbers by name, and `s` what the column Info may show. A body that is too short makes the range functions raise an error.
function walk(fields, tvb, at, tree, n, s)
  for _, field in ipairs(fields) do
    local kind, name, shown, more = field[1], field[2] or "", field[3] or "", field[4]
    if kind == "case" then
      at = walk(assert(more[n[name]] or more.others), tvb, at, tree, n, s)
    elseif kind == "list" then
      for _ = 1, n[name] do
        local start, element, of = at, tree, {}
        if shown[1] ~= "" then element = tree:add(beachdb, tvb(at)) end
        at = walk(more, tvb, at, element, n, of)
        if shown[1] ~= "" then element:set_text(info(shown, of)):set_len(at - start) end
        s.first = s.first or of
      end
      s[name] = tostring(n[name])
    elseif kind == "part" then
      local after = at + n[name]
      at = walk(more, tvb, at, tree, n, s)
      assert(at == after)
    elseif kind == "nested" then
      at = walk(LAYOUTS[name], tvb, at, tree, n, s)
    elseif kind == "padding" then
      at = padded(at)
    elseif BYTES[kind] then
      local len = more and n[more] or tvb:len() - at
      assert(len >= 0)
      s[name] = BYTES[kind](tvb, at, len, tree, f[shown])
      at = at + len
    elseif kind == 0 then
      n[name], at = varint(tvb, at)
    else
      local range = tvb(at, kind == "features" and 8 or kind)
      n[name] = range:uint64():tonumber()
      for i, flag in ipairs(more or {}) do n[flag] = math.floor(n[name] / 2 ^ (i - 1)) % 2 end
      if shown ~= "" then
        tree:add(f[shown], range)
        s[name] = LABELS[shown][n[name]] or tostring(range:uint64())
        s[name .. "=" .. s[name]] = ""
      end
      if kind == "features" then tree:add(f["peer.keeps_leader_ms"], tvb(at, 2)) end
      at = at + range:len()
    end
  end
  return at
end

-- What the column Info shows by opcode: the first text whose fields are all there. {field:text} shows the text.
local WRITTEN = { "sequence {last_seq}" }
local LEASES = { "{leases} leases, {keys} keys" }
local GRANTED = { "{granted=1:granted}", "refused" }
local LAST = { "last {last_index} of term {last_term}" }
local INFO = {
  error = { "{message}" },
  [0x01] = { "{name}" }, [0x81] = { "{server}" },
  [0x03] = { "{key}" }, [0x83] = { "{value} bytes", "not found" },
  [0x04] = { "{batch}" }, [0x84] = WRITTEN,
  [0x05] = { "{batch}" }, [0x85] = WRITTEN,
  [0x06] = { "{batch}" }, [0x86] = WRITTEN,
  [0x07] = { "{start}..{end}", "{prefix}.." }, [0x87] = { "{entries} entries{resume:, more}", "{entries} entries" },
  [0x8a] = { "client {client_id}" },
  [0x0c] = {
    "{command} {start}..{end}", "{command} {dir}", "{command} {change}", "{command} {node} {peer_address}",
    "{command} {node}", "{command}",
  },
  [0x8c] = WRITTEN,
  [0x0d] = { "{keys} keys" }, [0x8d] = { "{values} values" },
  [0x0e] = { "{user}" },
  [0x10] = { "one in {one_in}" },
  [0x12] = { "{batch}" }, [0x92] = { "{succeeded=1:then}, {ops} results", "else, {ops} results" },
  [0x14] = { "{ttl_ms} ms" }, [0x94] = LEASES,
  [0x15] = { "lease {id}" }, [0x95] = WRITTEN,
  [0x16] = { "{leases} leases" }, [0x96] = LEASES,
  [0x17] = { "lease {id}" }, [0x97] = LEASES,
  [0x18] = { "after {after}" }, [0x98] = LEASES,
  [0x40] = { "node {node}" }, [0xc0] = { "node {node}" },
  [0x41] = LAST, [0x42] = GRANTED, [0x43] = LAST, [0x44] = GRANTED,
  [0x45] = { "{entries} entries after {prev_index}, commit {commit}" },
  [0x46] = { "matched {matched}", "rejected after {prev_index}" },
  [0x47] = { "read {read}" }, [0x48] = { "read {read} at {index}" },
  [0x49] = { "{data} bytes at {offset}" },
  [0x4a] = { "{answer} {next_offset}", "{answer} {installed_index}", "{answer} {refused}" },
  [0x4c] = { "{members} members" },
  [0x52] = { "applied {applied}, reaches {reach}, {flags}" },
}

function info(texts, s)
  for _, text in ipairs(s and texts or {}) do
    local complete = true
    local line = text:gsub("{([%w_=]+):?([^}]*)}", function(name, instead)
      complete = complete and s[name] ~= nil
      return instead ~= "" and instead or s[name]
    end)
    if complete then return line end
  end
  return ""
end

local function frame(tvb, pinfo, root)
  local tree = root:add(beachdb, tvb())
  local opcode = tvb(5, 1):uint()
  local is_reply = opcode >= 0x80
  local number = is_reply and opcode - 0x80 or opcode
  local status = tvb(16, 4):uint()
  tree:add(f.length, tvb(0, 4))
  tree:add(f.version, tvb(4, 1))
  local of_peer = PEER_OPCODES[opcode]
  local name = of_peer or OPCODES[number] or string.format("opcode %d", number)
  local kind = of_peer and "peer " .. of_peer or name .. (is_reply and " reply" or " request")
  tree:add(f.opcode, tvb(5, 1)):append_text(" (" .. kind .. ")")
  tree:add(f.reply, tvb(5, 1), is_reply)
  tree:add(f.flags, tvb(6, 2))
  local stale = math.floor(tvb(6, 2):uint() / 2) % 2 == 1
  if stale then tree:add(f.stale, tvb(6, 2), true) end
  if math.floor(tvb(6, 2):uint() / 4) % 2 == 1 then tree:add(f.explain, tvb(6, 2), true) end
  if of_peer then
    tree:add(f.term, tvb(8, 8))
  else
    tree:add(f.request_id, tvb(8, 8))
    tree:add(is_reply and f.status or f.deadline_ms, tvb(16, 4))
  end
  local crc = tree:add(f.crc, tvb(20, 4))
  if tvb(6, 2):uint() % 2 == 0 then
    local computed = crc32c(tvb)
    if computed then
      local good = computed == tvb(20, 4):uint()
      tree:add(f.crc_good, tvb(20, 4), good):set_generated()
      if not good then crc:add_proto_expert_info(bad_crc) end
    end
  end

  local is_error = is_reply and not of_peer and status ~= 0
  local layout = is_error and "error" or opcode
  local summary = ""
  if LAYOUTS[layout] or of_peer or OPCODES[number] then
    local ok, shown = pcall(function()
      local n, s, at = { status = status }, {}, HEADER
      if is_reply and stale and not is_error then at = walk(LAYOUTS.stale, tvb, at, tree, n, s) end
      local details = math.floor(tvb(6, 2):uint() / 8) % 2 == 1
      if is_reply and details and not of_peer then at = walk(LAYOUTS.details, tvb, at, tree, n, s) end
      assert(walk(LAYOUTS[layout] or {}, tvb, at, tree, n, s) == tvb:len())
      if is_error then tree:add_proto_expert_info(failed) end
      return info(INFO[layout], s)
    end)
    summary = ok and shown or "[malformed]"
    if not ok then tree:add_proto_expert_info(malformed) end
  end
  if of_peer then
    local line = string.format("%s term %s %s", kind, tostring(tvb(8, 8):uint64()), summary)
    tree:append_text(", " .. line)
    pinfo.cols.info:append(" " .. line)
    return
  end
  local arrow = is_reply and (STATUS[status] or ("status " .. status)) or "?"
  local line = string.format("%s #%s %s %s", name, tostring(tvb(8, 8):uint64()), arrow, summary)
  tree:append_text(", " .. line)
  pinfo.cols.info:append(" " .. line)
end

local function frame_length(tvb, _, at)
  return math.max(tvb(at, 4):uint(), HEADER)
end

function beachdb.dissector(tvb, pinfo, root)
  pinfo.cols.protocol = "BeachDB"
  if tvb(0, 1):uint() == 0 then
    pinfo.cols.info = ""
    dissect_tcp_pdus(tvb, root, 4, frame_length, frame)
    return tvb:len()
  end
  local tree = root:add(beachdb, tvb())
  local s = text(tvb, 0, tvb:len(), tree, f.inline)
  tree:append_text(", text")
  pinfo.cols.info = "text: " .. s
  return tvb:len()
end

DissectorTable.get("tcp.port"):add(7400, beachdb)
DissectorTable.get("tcp.port"):add(7401, beachdb)
