//! The texts of `--help`: an overview of all commands, and a page for each command.
//!
//! `beachctl --help` lists the commands by task and fits on two screens. Examples, JSON documents,
//! and exit codes are on the page of each command: `beachctl get --help`. A unit test compares
//! `GROUPS` and `PAGES` with the commands that clap knows.

mod page;
mod region;
mod table;

use crate::text::exit;
use beachdb_base::units::NOTATION;
use clap::Subcommand;
use clap::builder::styling::Styles;
use page::{CONDITIONS, JSON_WRITTEN, Page};

/// The commands by task, in the order of `beachctl --help`.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Data",
        &[
            "put",
            "get",
            "mget",
            "del",
            "delete-range",
            "scan",
            "keys",
            "batch",
            "txn",
            "watch",
            "history",
            "load",
            "export",
            "import",
            "table",
        ],
    ),
    ("Coordination", &["lease", "lock", "elect"]),
    ("Cluster", &["status", "init", "member", "transfer-leader", "region"]),
    (
        "Diagnosis",
        &["doctor", "top", "ping", "stats", "usage", "clients", "slowlog", "monitor", "trace"],
    ),
    ("Maintenance", &["backup", "compact", "checkpoint", "verify"]),
    ("Security", &["cert", "user", "auth"]),
    ("Tools", &["frame", "completions"]),
];

const OVERVIEW: &str = "\
Examples:
  beachctl put beach 'fine sand'
  beachctl get beach
  beachctl scan --prefix user/ --limit 10
  beachctl --endpoints 10.0.0.1:7400,10.0.0.2:7400 status
  beachctl doctor

Run beachctl COMMAND --help for examples, JSON output, and exit codes of a command.
Without a command, beachctl opens a prompt. If stdin is not a terminal, it runs the commands from stdin until one fails.
At the prompt, Ctrl-C ends the running command. Lines without values are saved in ~/.local/state/beachctl/history.

Values are stored as typed, and --escapes decodes \\xNN \\n \\r \\t \\\\ \\\". The prompt and scripts decode them unless --raw is given.";

const EXACTLY_ONCE: &str = "\
With --exactly-once, a write is retried until the deadline, even if its reply is lost, but it is applied only once. This \
opens a session, which requires one additional commit. All commands entered at one prompt share a session.";

const EXPLAIN: &str = "\
With --explain, stderr shows how long the request spent in each stage, such as the disk of the node or replication. \
With --json, stderr shows {\"node\",\"request\":{\"opcode\",\"total_ns\",\"stages_ns\",\"completed_by\",\"waited_for\",…}}.";

const TEXT: &str = "\
A value in an argument is taken as typed. A key with a backslash needs --raw, or --escapes, which decodes \\xNN \\n \\r \\t \\\\ \\\".";

const WORDS: &str = "\
In the file, keys and values are text with \\xNN \\n \\r \\t \\\\ \\\" escapes. With --raw, escapes are not decoded.";

const SNAPSHOT: &str = "\
--snapshot reads the data as it was after the write with this sequence number, as far back as the history reaches. \
A number inside a batch selects the state before this batch. A time such as 2026-03-01T02:00Z or '10m ago' selects the \
last revision recorded at or before it. This revision is printed to stderr. With several regions, a time needs --region.";

const HOLDING: [&str; 2] = [
    "COMMAND runs in a process group of its own, with the variables BEACH_FENCE (the fencing number), BEACH_LEASE, and BEACH_LOCK_KEY. \
     beachctl forwards signals to the group, and exits with the code of COMMAND. The lock is kept until the group is empty, \
     for at most 10 s. Processes that remain are then killed, and beachctl fails.",
    "If no renewal is acknowledged for two thirds of the TTL, the group and its descendants receive SIGTERM. SIGKILL follows before the lease can have \
     expired, and the exit code is 4. They are also killed if beachctl is killed, or is suspended for that long.",
];

const FENCE: &str = "\
Each holder has a greater fencing number than those before it. A request of an old holder can arrive late, so the protected resource must \
refuse a number that is smaller than one that it has seen. With txn, use: if $BEACH_LOCK_KEY seq = $BEACH_FENCE; if $BEACH_LOCK_KEY lease = $BEACH_LEASE.";

const JSON_LEASE: &str = "{\"lease\",\"ttl_ms\",\"remaining_ms\"}";

const NO_LEASE: &str = "the lease has ended";

const JSON_CHANGE: &str = "\
Lines: {\"seq\",\"op\":\"put\",\"key\",\"value\",\"version\"?,\"created\"?,\"lease\"?}, {\"seq\",\"op\":\"del\",\"key\"}, or \
{\"seq\",\"op\":\"delrange\",\"key\",\"end\"}";

const JSON_ENTRY: &str = "\
\"key\" and \"value\" contain escapes. \"key_text\" and \"text\" are the same data without escapes, if it is UTF-8. \
\"key_base64\" and \"base64\" contain the bytes in base64.";

const PAGES: &[Page] = &[
    Page {
        command: "put",
        examples: &[
            "beachctl put beach 'fine sand'",
            "beachctl put 'a\\x00b' --escapes --file photo.jpg",
            "beachctl put path 'C:\\temp'",
            "beachctl put beach wet --if-exists",
            "beachctl put visitor/7 anna --ttl 30s",
            "beachctl put beach sand --explain",
        ],
        notes: &[
            "A write that succeeds is durable.",
            "With --lease or --ttl, the key is deleted when its lease ends. A later put without these options makes the key permanent.",
            TEXT,
            CONDITIONS,
            EXACTLY_ONCE,
            EXPLAIN,
        ],
        json: &[JSON_WRITTEN, "With --lease or --ttl, \"lease\" instead of \"index\"."],
        no: "a condition does not hold, the lease has ended",
    },
    Page {
        command: "get",
        examples: &[
            "beachctl get beach",
            "beachctl get beach --with-seq",
            "beachctl get --prefix user/",
            "beachctl get beach --snapshot 42",
        ],
        notes: &[
            "Without --file, a newline is printed after the value. On a terminal, binary values are printed with escapes.",
            SNAPSHOT,
            TEXT,
            EXPLAIN,
        ],
        json: &[
            "{\"key\",\"found\",\"value\"?,\"seq\"?,\"applied\"?}",
            "With --stale, also \"applied_index\" and \"age_ms\" (null if the age is unknown).",
            "With --prefix, lines: {\"type\":\"entry\",\"key\",\"seq\",\"value\"}, then {\"type\":\"end\",\"count\",\"snapshot\",\"more\"}.",
            JSON_ENTRY,
        ],
        no: "the key does not exist, or no key has the prefix",
    },
    Page {
        command: "mget",
        examples: &["beachctl mget user/7/name user/7/mail"],
        notes: &[TEXT, EXPLAIN],
        json: &[
            "Lines: {\"key\",\"found\",\"value\"?,\"seq\"?}, then {\"type\":\"end\",\"count\",\"snapshot\"}",
            JSON_ENTRY,
        ],
        no: "one of the keys does not exist",
    },
    Page {
        command: "del",
        examples: &["beachctl del beach", "beachctl del --prefix user/7/"],
        notes: &[
            "With --prefix, one operation deletes all keys with the prefix, and the number of keys is printed. An empty prefix is refused.",
            TEXT,
            CONDITIONS,
            EXACTLY_ONCE,
            EXPLAIN,
        ],
        json: &[
            JSON_WRITTEN,
            "With --prefix, also \"deleted\", the number of keys (null if it is unknown).",
        ],
        no: "a condition does not hold",
    },
    Page {
        command: "delete-range",
        examples: &["beachctl delete-range log/2025 log/2026"],
        notes: &[
            "An empty START needs --open-start, and an empty END needs --open-end. So an unset variable of a script deletes nothing.",
            TEXT,
            EXACTLY_ONCE,
            EXPLAIN,
        ],
        json: &[JSON_WRITTEN],
        no: "",
    },
    Page {
        command: "scan",
        examples: &[
            "beachctl scan --prefix user/ --limit 10",
            "beachctl scan a m --keys-only",
            "beachctl scan --reverse --limit 1",
            "beachctl scan --prefix user/ --snapshot 42",
        ],
        notes: &[
            "Each line is KEY<TAB>VALUE, with escapes. START is the smaller key, even with --reverse.",
            SNAPSHOT,
            TEXT,
            EXPLAIN,
            "The explanation covers the last page of the scan.",
        ],
        json: &[
            "Lines: {\"type\":\"entry\",\"key\",\"seq\",\"value\"?}, then {\"type\":\"end\",\"count\",\"snapshot\",\"more\"}",
            JSON_ENTRY,
        ],
        no: "",
    },
    Page {
        command: "keys",
        examples: &["beachctl keys user/", "beachctl keys user/ --count"],
        notes: &[TEXT, EXPLAIN, "The explanation covers the last page of the scan."],
        json: &[
            "Lines: {\"type\":\"entry\",\"key\",\"seq\"}, then {\"type\":\"end\",\"count\",\"snapshot\",\"more\"}",
            JSON_ENTRY,
        ],
        no: "",
    },
    Page {
        command: "batch",
        examples: &[
            "beachctl batch changes.txt",
            "beachctl --exactly-once --timeout 30s batch changes.txt",
        ],
        notes: &[
            "Lines of the file:
  put KEY VALUE
  del KEY
  delrange START END
  if KEY absent, if KEY exists, if KEY seq SEQ
  # a comment",
            "The writes are applied only if every condition holds. SEQ is the number that get --with-seq prints. Words may be \
             'in single quotes' or \"quoted with \\xNN\".",
            WORDS,
            EXACTLY_ONCE,
            EXPLAIN,
        ],
        json: &[JSON_WRITTEN],
        no: "a condition does not hold",
    },
    Page {
        command: "txn",
        examples: &[
            "beachctl txn change.txt",
            "beachctl txn change.txt --json",
            "beachctl txn change.txt --check",
        ],
        notes: &[
            "Statements of the file, each on its own line or separated by ;
  if KEY = VALUE             also != < >
  if KEY exists              or absent
  if KEY seq = SEQ           SEQ is what get --with-seq prints
  if KEY version > N         1 for a new key, 1 more for each put in a transaction
  if KEY created = SEQ       the put that set version 1 has this SEQ
  if KEY lease = ID          0 for a key without a lease
  then                       may be omitted
  put KEY VALUE              also with: lease ID
  update KEY                 with: value VALUE, lease ID; keeps what is left out
  del KEY, del-each PREFIX*
  get KEY, scan PREFIX*      also with: limit N, keys-only, count, snapshot SEQ
  else                       begins the operations to execute if a condition does not hold
  begin ... end              a nested transaction, as one operation
  if-each PREFIX* ...        a condition for each key of a range
  # a comment",
            "All conditions see the data before the transaction. If all of them hold, the operations before else are executed, and \
             otherwise those after it. A range is PREFIX* or START END. A transaction cannot put a key twice, or put and delete it. \
             A value condition on a missing key does not hold. Words may be 'in single quotes' or \"quoted with \\xNN\".",
            "The output has a line for each executed operation, as in the text protocol. The last line is END then or END else. After \
             END else, the exit code is 1 if the transaction has no else, or if --check is given.",
            "A transaction on the command line:
  echo 'if tide = high; put tide low; else; get tide' | beachctl txn -",
            WORDS,
            EXACTLY_ONCE,
            EXPLAIN,
        ],
        json: &[
            "{\"succeeded\",\"seq\",\"ops\":[…]}, where succeeded is false if the operations after else were executed",
            "Operations: {\"op\":\"put\"}, {\"op\":\"del\",\"count\"}, {\"op\":\"read\",\"entries\":[{\"key\",\"value\"?,\"seq\",\"version\",\"created\",\"lease\"?}],\
             \"more\",\"total\"?}, {\"op\":\"txn\",\"succeeded\",\"ops\"}",
            JSON_ENTRY,
        ],
        no: "the file is not a transaction, or a condition fails, and either --check is given or there is no else",
    },
    Page {
        command: "watch",
        examples: &[
            "beachctl watch tide",
            "beachctl watch --prefix job/ --from 42",
            "beachctl watch log/2025 log/2026 --json",
        ],
        notes: &[
            "Prints a line for each change until Ctrl-C:
  SEQ<TAB>put<TAB>KEY<TAB>VALUE, and <TAB>lease=ID if the key has a lease
  SEQ<TAB>del<TAB>KEY
  SEQ<TAB>delrange<TAB>START<TAB>END",
            "Each change is printed once, in order, even if nodes restart or another node takes over. All changes of a transaction have the \
             same SEQ.",
            "To continue after an interruption, use --from with the last SEQ. The changes with this number are printed again, because some \
             of them may be missing. After --count, the last line on standard error has the number to use.",
            "To copy data and keep the copy current, run scan --json, and then watch --from with the snapshot of its last line plus 1.",
            "If the history no longer reaches back to --from, the exit code is 1, and the message has the first number that is left.",
            TEXT,
        ],
        json: &[JSON_CHANGE, JSON_ENTRY],
        no: "changes are no longer in the history",
    },
    Page {
        command: "history",
        examples: &["beachctl history tide", "beachctl history tide --limit 3", "beachctl history tide --times"],
        notes: &[
            "The lines are those of beachctl watch. The last one may be older than the history: it is what the key had when the history \
             started. To read all keys as of one of the others, use --snapshot SEQ with get or scan.",
            "The history starts when it is first used, and has the changes of a limited time (beachd --history).",
            "A change was applied at or before its time. For recent changes, the difference is at most about a second. To undo a change, \
             use its sequence number minus 1.",
            TEXT,
        ],
        json: &[JSON_CHANGE, "Each line also has \"time\", which is null if it is unknown.", JSON_ENTRY],
        no: "the history has no version of the key",
    },
    Page {
        command: "history trim",
        examples: &["beachctl history trim 42"],
        notes: &[
            "Afterwards, no node reads snapshots before SEQ, and a watch from an earlier number fails. Compactions then reclaim the space.",
        ],
        json: &["{\"history_floor\",\"index\"}"],
        no: "",
    },
    Page {
        command: "load",
        examples: &["beachctl load --tsv data.tsv", "beachctl load --tsv --skip-header --quoted -"],
        notes: &[
            "Each line is KEY<TAB>VALUE. Line endings, a byte-order mark, and blank lines are ignored. To load the output of scan, \
             use --escapes.",
            "The whole input is checked first, so a long pipe is copied to TMPDIR. If a line is invalid or ambiguous, nothing is \
             written, and the error names the flag that resolves it. Ambiguous input includes a header, a repeated key, quotes, and a third column.",
            "Lines are sent in order, in batches, with several batches in flight. Each batch is atomic. After a failure, load reports \
             which lines are durable, which lines have an unknown outcome, and which value of --resume-from continues the \
             load. It is safe to load lines again: the same writes are applied in the same order.",
            "With --exactly-once, a batch is sent again if its reply is lost, but it is applied only once. Only one batch is in flight \
             at a time, so that a retry cannot overtake another batch. To compensate for this, use larger batches (--batch-lines). The \
             session requires one additional commit.",
            "The acknowledgement log receives one line for each batch, in order, when its reply arrives:
  FIRST_LINE<TAB>LAST_LINE<TAB>FIRST_SEQ<TAB>LAST_SEQ",
            "If the exit code is 3, only the lines that load reports as acknowledged were written.",
        ],
        json: &[
            "{\"lines\",\"batches\",\"first_seq\",\"last_seq\",\"seconds\",\"acknowledged_through\",\"resume_from\"}",
        ],
        no: "a line of the file is invalid",
    },
    Page {
        command: "export",
        examples: &[
            "beachctl export user/ > users.ndjson",
            "beachctl export user/ --snapshot 42 > deleted.ndjson",
        ],
        notes: &[
            "Prints one line of JSON for each key, from one snapshot in each region. beachctl import \
             reads these lines. They have no versions, history, or users, and only the ids of leases; \
             beachctl backup saves those. The number of keys and the snapshot are printed to stderr.",
            SNAPSHOT,
            "To recover deleted keys, find the SEQ of the deletion with beachctl history KEY, and \
             subtract 1:
  beachctl export user/ --snapshot 42 --skip-leased | beachctl import --if-absent -",
        ],
        json: &[
            "The output is always JSON. Lines: {\"key\"|\"key_base64\",\"value\"|\"value_base64\",\"lease\"?}",
            "\"key\" and \"value\" are the data without escapes. Data that is not UTF-8 is in base64.",
            "With --stale and without --skip-leased, \"lease\" is \"unknown\" in every line.",
        ],
        no: "the snapshot is not in the history",
    },
    Page {
        command: "import",
        examples: &["beachctl import users.ndjson", "beachctl import --if-absent deleted.ndjson"],
        notes: &[
            "Each line is {\"key\":…,\"value\":…}, as beachctl export prints it. For data that is not \
             UTF-8, use key_base64 or value_base64. Line endings, a byte-order mark, and blank lines \
             are ignored. The whole input is checked first, so a long pipe is copied to TMPDIR.",
            "Imported keys have no lease, so they never expire. Keys that had one need --skip-leased or --drop-leases. \
             All keys get new sequence numbers.",
            "A line replaces the value of an existing key. With --if-absent, the line is skipped \
             instead. This option needs read access, too, and sends one batch at a time.",
            "Lines are sent in batches, as by beachctl load, so an import is not atomic. After a \
             failure, import reports which lines are durable, and which value of \
             --resume-from continues the import.",
        ],
        json: &[
            "{\"lines\",\"skipped\",\"batches\",\"first_seq\",\"last_seq\",\"seconds\",\"acknowledged_through\",\"resume_from\"}",
            "\"lines\" includes the skipped lines.",
        ],
        no: "a line of the file is invalid",
    },
    Page {
        command: "lease grant",
        examples: &["beachctl lease grant 30s"],
        notes: &[
            "The lease ends after its TTL, unless it is renewed. All keys that were put with --lease ID are then deleted at once. A \
             lease never ends early, but a change of leaders can prolong it.",
            "The shortest TTL is one and a half election timeouts, rounded up to seconds. A shorter one is raised.",
        ],
        json: &[JSON_LEASE],
        no: "",
    },
    Page {
        command: "lease renew",
        examples: &["beachctl lease renew 7", "beachctl lease renew 7 --keep-alive"],
        notes: &[
            "With --keep-alive, the lease is renewed after each third of its TTL, on any node that replies. After Ctrl-C, the lease \
             remains until its TTL has passed.",
        ],
        json: &[JSON_LEASE],
        no: NO_LEASE,
    },
    Page {
        command: "lease revoke",
        examples: &["beachctl lease revoke 7"],
        notes: &["All keys of the lease are deleted under one sequence number."],
        json: &["{\"lease\",\"revoked\"}"],
        no: NO_LEASE,
    },
    Page {
        command: "lease list",
        examples: &["beachctl lease list"],
        notes: &["A user who is not an admin does not see the leases of other users."],
        json: &["A line for each lease:", JSON_LEASE],
        no: "",
    },
    Page {
        command: "lease show",
        examples: &["beachctl lease show 7"],
        notes: &["The first line describes the lease, and each further line is one of its keys."],
        json: &["{\"lease\",\"ttl_ms\",\"remaining_ms\",\"keys\":[{\"key\"}]}", JSON_ENTRY],
        no: NO_LEASE,
    },
    Page {
        command: "lock",
        examples: &[
            "beachctl lock locks/backup -- ./backup.sh",
            "beachctl lock locks/backup --wait 0s -- ./backup.sh",
            "beachctl lock locks/backup --ttl 1m",
        ],
        notes: &[
            "Contenders get the lock in the order of their arrival. Each one has a lease, and a key that begins with NAME/. Without \
             COMMAND, beachctl prints the fencing number when it has the lock, and holds the lock until Ctrl-C.",
            HOLDING[0],
            HOLDING[1],
            FENCE,
        ],
        json: &[
            "Without COMMAND: {\"fence\",\"lease\",\"key\"}",
            "The code of a lost lock is LOCK_LOST.",
        ],
        no: "another client has the lock after --wait",
    },
    Page {
        command: "elect",
        examples: &[
            "beachctl elect scheduler 10.0.0.7:80 -- ./scheduler",
            "beachctl elect scheduler --leader",
            "beachctl elect scheduler --listen",
        ],
        notes: &[
            "An election is a lock whose holder publishes VALUE. Candidates lead in the order of their arrival. Without COMMAND, \
             beachctl prints the fencing number when it leads, and resigns at Ctrl-C.",
            "--leader and --listen print FENCE<TAB>VALUE for a leader, or the word none if there is no leader.",
            HOLDING[0],
            HOLDING[1],
            FENCE,
        ],
        json: &[
            "A candidate without COMMAND: {\"fence\",\"lease\",\"key\"}",
            "With --leader or --listen, lines: {\"leader\",\"fence\"?,\"lease\"?,\"key\"?,\"value\"?}",
            JSON_ENTRY,
        ],
        no: "there is no leader, another client leads after --wait",
    },
    Page {
        command: "ping",
        examples: &["beachctl ping"],
        notes: &[],
        json: &["{\"endpoint\",\"server\",\"node\",\"cluster\",\"us\"}"],
        no: "",
    },
    Page {
        command: "status",
        examples: &["beachctl --endpoints 10.0.0.1:7400,10.0.0.2:7400 status"],
        notes: &[
            "Shows the node of each endpoint, and all other members of the cluster.",
        ],
        json: &["{\"nodes\":[{\"endpoint\",\"node\"?,\"status\"|\"error\"}]}"],
        no: "some of the nodes did not reply",
    },
    Page {
        command: "stats",
        examples: &["beachctl stats"],
        notes: &[
            "Shows the storage engine of each endpoint's node: levels, compaction, amplification, cache, filters, and stalls. \
             With --json, it prints all figures.",
        ],
        json: &["{\"nodes\":[{\"endpoint\",\"node\"?,\"stats\"|\"error\"}]}"],
        no: "some of the nodes did not reply",
    },
    Page {
        command: "clients",
        examples: &["beachctl clients", "beachctl clients --limit 1000"],
        notes: &[
            "Shows three tables for each endpoint's node: its users, its heaviest connections, and the refused clients by user and cause. \
             The rates cover the last one to two seconds. Only an admin may run this command.",
        ],
        json: &["{\"nodes\":[{\"endpoint\",\"clients\":{\"users\",\"connections\",\"refused\"}|\"error\"}]}"],
        no: "some of the nodes did not reply",
    },
    Page {
        command: "clients kill",
        examples: &["beachctl clients kill 10.0.0.9:50312", "beachctl clients kill --of-user app"],
        notes: &[
            "Closes the connections on each endpoint's node. Their writes in flight may still be applied. A client can connect again at \
             once: to keep a user out, first run beachctl user token NAME, or delete a user who has a certificate.",
        ],
        json: &["{\"nodes\":[{\"endpoint\",\"closed\"|\"error\"}]}"],
        no: "no connection matches, or some of the nodes did not reply",
    },
    Page {
        command: "slowlog",
        examples: &["beachctl slowlog"],
        notes: &["Shows the slow requests of each endpoint's node."],
        json: &["{\"nodes\":[{\"endpoint\",\"node\"?,\"slow_log\"|\"error\"}]}"],
        no: "some of the nodes did not reply",
    },
    Page {
        command: "trace dump",
        examples: &["beachctl trace dump", "beachctl trace dump node.btrace"],
        notes: &["The events include elections, stalls, and slow syncs."],
        json: &[
            "Lines: {\"number\",\"at_ns\",\"event\",…,\"node\",\"unix_ns\"}",
            "With FILE: {\"node\",\"events\",\"file\"}.",
        ],
        no: "",
    },
    Page {
        command: "trace show",
        examples: &["beachctl trace show node.btrace"],
        notes: &[],
        json: &["Lines: {\"number\",\"at_ns\",\"event\",…,\"node\",\"unix_ns\"}"],
        no: "",
    },
    Page {
        command: "trace export",
        examples: &[
            "beachctl --endpoints 10.0.0.1:7400,10.0.0.2:7400 trace export --perfetto -o trace.json",
        ],
        notes: &[],
        json: &["The output is always JSON."],
        no: "some of the nodes did not reply (their events are missing)",
    },
    Page {
        command: "doctor",
        examples: &[
            "beachctl doctor",
            "beachctl doctor --save cluster.json",
            "beachctl doctor --from cluster.json",
        ],
        notes: &[
            "Queries every node and reports problems that affect safety or performance, the most urgent one first. Each finding \
             includes the evidence and a remedy.",
        ],
        json: &[
            "{\"healthy\",\"nodes\":[…],\"findings\":[{\"rule\",\"level\",\"nodes\",\"what\",\"seen\",\"do\"}]}",
            "The level is now, soon, or note.",
        ],
        no: "a problem needs attention now",
    },
    Page {
        command: "top",
        examples: &["beachctl top", "beachctl top --once"],
        notes: &[
            "Shows lag, requests by kind, stalls, and the time spent in each stage during the last interval. Press q to quit.",
        ],
        json: &[
            "A line for each interval:",
            "{\"seconds\",\"nodes\":[{\"node\",\"role\",\"lag\",\"queue\",\"stalled_ms\",\"requests\":[…],\"stages\":{…}}]}",
        ],
        no: "",
    },
    Page {
        command: "monitor",
        examples: &["beachctl monitor --slower 10ms --keys", "beachctl monitor --sample 100"],
        notes: &[
            "Shows the requests of the first endpoint's node as they complete. It never slows the node down: if beachctl cannot \
             keep up, some requests are missing from the output.",
        ],
        json: &[
            "Lines: {\"request\",\"outcome\",\"us\",\"bytes\",\"connection\",\"client\",\"user\",\"key\"?}",
            "{\"dropped\"} is the number of requests that are missing. \"key_text\" and \"key_base64\" are other forms of \"key\".",
        ],
        no: "",
    },
    Page {
        command: "frame encode",
        examples: &[
            "beachctl frame encode get beach",
            "beachctl frame encode --raw get beach | nc -w 1 HOST 7400 | xxd",
        ],
        notes: &["Needs no server."],
        json: &["{\"hex\",\"length\"}"],
        no: "",
    },
    Page {
        command: "frame decode",
        examples: &[
            "beachctl frame decode 0000001801020000000000000000000200000000 91471fb5",
        ],
        notes: &["Needs no server."],
        json: &[
            "Lines: {\"length\",\"version\",\"opcode\",\"no_crc\",\"request_id\",\"deadline_ms\"|\"status\",\"request\"|\"reply\"}",
            "A frame between nodes: {\"length\",\"version\",\"opcode\",\"term\"?,\"peer\"}.",
        ],
        no: "",
    },
    Page {
        command: "frame explain",
        examples: &[
            "beachctl frame explain 0000001801020000000000000000000200000000 91471fb5",
            "beachctl frame encode get beach | beachctl frame explain",
        ],
        notes: &["Needs no server."],
        json: &["See beachctl frame decode."],
        no: "",
    },
    Page {
        command: "completions",
        examples: &[
            "beachctl completions bash > ~/.local/share/bash-completion/completions/beachctl",
            "beachctl completions fish > ~/.config/fish/completions/beachctl.fish",
        ],
        notes: &[
            "Needs no server. For zsh, save the script as _beachctl in a directory of $fpath.",
        ],
        json: &["The script, as without --json."],
        no: "",
    },
    Page {
        command: "member list",
        examples: &["beachctl member list"],
        notes: &["A planned member was added by a restore or through etcd's API, and has not joined yet."],
        json: &["{\"node\",\"leader\",\"term\",\"index\",\"committed\",\"members\":[…]}"],
        no: "",
    },
    Page {
        command: "member add",
        examples: &["beachctl member add 4=10.0.0.4:7401"],
        notes: &["To make the new learner a voter, run beachctl member promote."],
        json: &["{\"node\",\"index\"}"],
        no: "",
    },
    Page {
        command: "member promote",
        examples: &["beachctl member promote 4"],
        notes: &[],
        json: &["{\"node\",\"index\"}"],
        no: "",
    },
    Page {
        command: "member remove",
        examples: &["beachctl member remove 4"],
        notes: &[],
        json: &["{\"node\",\"index\"}"],
        no: "",
    },
    Page {
        command: "member replace",
        examples: &["beachctl member replace 3"],
        notes: &[
            "First start the node on its new, empty disk with --join. If the command is interrupted, run it again: it continues where \
             it stopped.",
        ],
        json: &["{\"node\",\"index\",\"replaced\"}"],
        no: "",
    },
    Page {
        command: "member update",
        examples: &["beachctl member update 3=10.0.0.13:7401"],
        notes: &["At each start, a member publishes the address from its own settings. Change the address there too, or the next start undoes this command."],
        json: &["{\"node\",\"index\"}"],
        no: "",
    },
    Page {
        command: "transfer-leader",
        examples: &["beachctl transfer-leader", "beachctl transfer-leader 2"],
        notes: &[],
        json: &["{\"leader\"}"],
        no: "",
    },
    Page {
        command: "init",
        examples: &["beachctl init 1=10.0.0.1:7401 2=10.0.0.2:7401 3=10.0.0.3:7401"],
        notes: &[
            "All members must run with --join on empty directories. The command uses their peer ports, so with TLS it needs \
             the certificate of a node. It is safe to repeat.",
            "If all nodes have --tls-client-ca, the admin logs in with a certificate for its name. Otherwise stdout shows its token once.",
        ],
        json: &["{\"user\",\"token\"}, if there is a token", "{\"uid\",\"members\",\"founded\"}"],
        no: "a node cannot be a member",
    },
    Page {
        command: "cert",
        examples: &["beachctl cert certs 10.0.0.1 10.0.0.2 10.0.0.3", "beachctl cert certs --client app"],
        notes: &[
            "The command needs no server. It writes NAME.pem and NAME.key for the CA (ca), for each node, and for each client. \
             It keeps existing files. Do not copy ca.key to a node, because it can sign any certificate.",
        ],
        json: &["{\"certificate\",\"key\",\"created\"} for each one"],
        no: "",
    },
    Page {
        command: "usage",
        examples: &["beachctl usage", "beachctl usage user/ --limit 3"],
        notes: &[
            "One replica of each region measures all stored versions of the keys. The sizes are those of keys and values before compression. \
             A listed prefix ends with / or :, and is at most three levels below PREFIX.",
            "The written bytes are those of all write requests since each node's start, for any key.",
            "You need read access to all keys with PREFIX. Only an admin sees what other users have written.",
        ],
        json: &[
            "{SIZES,\"log_bytes\",\"prefixes\",\"largest_keys\",\"rewritten_keys\",\"users\":[{\"user\",\"written_bytes\"}]}",
            "The three lists have {\"key\",SIZES}. SIZES is \"live_bytes\",\"history_bytes\",\"garbage_bytes\",\"versions\",\"keys\".",
        ],
        no: "",
    },
    Page {
        command: "compact",
        examples: &["beachctl compact", "beachctl compact log/2025 log/2026", "beachctl compact --all-nodes"],
        notes: &[
            "Without --all-nodes, it rewrites the tables of the connected node only. Use --endpoints to choose the node.",
            "A compaction keeps the history. To free that space too, run beachctl history trim first.",
        ],
        json: &["{\"done\",\"compaction_state\",\"table_bytes\",\"ms\"}", "With --all-nodes, each member has a line, which also has \"endpoint\" and \"freed_bytes\"."],
        no: "the compaction failed, or waits for disk space",
    },
    Page {
        command: "backup",
        examples: &[
            "beachctl backup monday.backup",
            "beachctl --endpoints 10.0.0.2:7400 backup rescue.backup --stale --rate off",
        ],
        notes: &[
            "The file has the keys, their history, the leases, and the users. It is not encrypted. \
             Any node can send it to an admin, or to a user with --backup. Each region is \
             consistent, and has every write that was acknowledged before the command began. With \
             --stale, recent writes may be missing.",
            "The file gets its name only when it is complete and durable. With -, the backup is \
             written to stdout, and the result to stderr. A script should then use set -o pipefail:
  beachctl backup - | ssh vault 'cat > monday.backup'",
            "To check the file, run beachd verify FILE. To restore it, run beachd restore --from \
             FILE. Both refuse a backup that was interrupted.",
        ],
        json: &[
            "{\"file\",\"bytes\",\"seconds\",\"regions\":[{\"region\",\"endpoint\",\"last_seq\",\"bytes\",\"cluster_uid\"}]}",
        ],
        no: "FILE exists, the reader of stdout has ended",
    },
    Page {
        command: "checkpoint",
        examples: &["beachctl checkpoint /backup/monday"],
        notes: &[
            "The directory is created on the machine of the connected node. Use --endpoints to choose the node. To restore the checkpoint, \
             run beachd restore --from /backup/monday --cluster-id NEW.",
            "For a copy on another machine, use beachctl backup.",
        ],
        json: &["{\"dir\",\"node\",\"index\",\"last_seq\",\"bytes\"}"],
        no: "",
    },
    Page {
        command: "verify",
        examples: &["beachctl verify", "beachctl verify --rate 64MiB"],
        notes: &["Checks the node at each of the --endpoints, one after the other, and prints one line for each."],
        json: &[
            "{\"node\",\"done\",\"rate\",\"ms\",\"bytes\",\"total_bytes\",\"tables\",\"replaced\",\"manifests\",\"segments\",\"damaged\",\"faults\"}",
        ],
        no: "a file is damaged or cannot be read",
    },
    Page {
        command: "user add",
        examples: &[
            "beachctl user add root --admin > root.token",
            "beachctl user add app --write app/ --read app/ --read shared/ > app.token",
            "beachctl user add backup --backup --certificate backup",
        ],
        notes: &[],
        json: &["{\"user\",\"index\",\"token\"?}"],
        no: "",
    },
    Page {
        command: "user list",
        examples: &["beachctl user list"],
        notes: &[],
        json: &[
            "{\"required\",\"users\":[{\"name\",\"admin\",\"token\",\"certificate\",\"grants\":[…]}]}",
        ],
        no: "",
    },
    Page {
        command: "user delete",
        examples: &["beachctl user delete app"],
        notes: &[],
        json: &["{\"user\",\"index\"}"],
        no: "",
    },
    Page {
        command: "user grant",
        examples: &["beachctl user grant app shared/ --read"],
        notes: &[],
        json: &["{\"user\",\"index\"}"],
        no: "",
    },
    Page {
        command: "user revoke",
        examples: &["beachctl user revoke app shared/"],
        notes: &[],
        json: &["{\"user\",\"index\"}"],
        no: "the user has no grant on this prefix",
    },
    Page {
        command: "user token",
        examples: &["beachctl user token app > app-new.token"],
        notes: &[
            "Do not redirect the output to the file of --token-file: the shell empties that file before beachctl reads it.",
        ],
        json: &["{\"user\",\"index\",\"token\"}"],
        no: "",
    },
    Page {
        command: "auth enable",
        examples: &["beachctl --user root --token-file root.token auth enable"],
        notes: &[],
        json: &["{\"required\",\"index\"}"],
        no: "",
    },
    Page {
        command: "auth disable",
        examples: &["beachctl --user root --token-file root.token auth disable"],
        notes: &[],
        json: &["{\"required\",\"index\"}"],
        no: "",
    },
    Page {
        command: "auth status",
        examples: &["beachctl auth status"],
        notes: &[],
        json: &["{\"required\",\"required_here\"}"],
        no: "",
    },
];

fn pages() -> impl Iterator<Item = &'static Page> {
    PAGES.iter().chain(table::PAGES).chain(region::PAGES)
}

/// The help template of `beachctl` and of its prompt: clap has no groups for subcommands.
#[must_use]
pub(crate) fn template<C: Subcommand>() -> String {
    let commands = C::augment_subcommands(clap::Command::new("beachctl"));
    let styles = Styles::styled();
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    let heading = |name| format!("\n{0}{name}:{0:#}\n", styles.get_header());
    for (group, names) in GROUPS {
        text += &heading(group);
        for command in names.iter().filter_map(|name| commands.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().unwrap_or_default();
            let aliases: Vec<&str> = command.get_visible_aliases().collect();
            let aliases = match aliases.as_slice() {
                [] => String::new(),
                [alias] => format!(" [alias: {alias}]"),
                aliases => format!(" [aliases: {}]", aliases.join(", ")),
            };
            text += &format!("  {0}{name:<15}{0:#}  {about}{aliases}\n", styles.get_literal());
        }
    }
    text + &heading("Options") + "{options}{after-help}\n"
}

/// What follows the options in `beachctl --help`.
#[must_use]
pub fn overview() -> String {
    format!("{OVERVIEW}\n{NOTATION}\n\n{}", exit::TABLE)
}

/// Adds its page to a command, or to each of the commands in it.
pub fn complete(command: clap::Command) -> clap::Command {
    complete_in("", command)
}

fn complete_in(parent: &str, command: clap::Command) -> clap::Command {
    let name = format!("{parent}{}", command.get_name());
    let parent = format!("{name} ");
    let command = command.mut_subcommands(|inner| complete_in(&parent, inner));
    match pages().find(|page| page.command == name) {
        Some(page) => command.after_help(page.text()),
        None => command,
    }
}

/// All examples of all commands.
#[cfg(test)]
pub(crate) fn examples() -> impl Iterator<Item = &'static str> {
    pages().flat_map(|page| page.examples).copied()
}

#[cfg(test)]
mod reference;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::Args;
    use clap::CommandFactory;

    /// The names of all commands, those with subcommands as `member add`. `history` and `clients`
    /// are commands, too.
    fn leaves(parent: &str, command: &clap::Command) -> Vec<String> {
        let names = command.get_subcommands().map(|inner| {
            let name = format!("{parent}{}", inner.get_name());
            let mut names = leaves(&format!("{name} "), inner);
            if !inner.is_subcommand_required_set() {
                names.push(name);
            }
            names
        });
        names.flatten().collect()
    }

    #[test]
    fn every_command_has_one_group_and_one_page() {
        let args = Args::command();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        let mut known: Vec<&str> = args.get_subcommands().map(clap::Command::get_name).collect();
        grouped.sort_unstable();
        known.sort_unstable();
        assert_eq!(grouped, known);
        let mut pages: Vec<&str> = pages().map(|page| page.command).collect();
        let mut leaves = leaves("", &args);
        pages.sort_unstable();
        leaves.sort_unstable();
        assert_eq!(pages, leaves);
    }

    #[test]
    fn overview_fits_on_two_screens() {
        // The values of the user's variables may have any length.
        let mut command = Args::command().mut_args(|argument| argument.hide_env_values(true));
        let help = command.render_help().to_string();
        assert!(help.lines().count() <= 100, "{help}");
        let long: Vec<&str> = help.lines().filter(|line| line.chars().count() > 140).collect();
        assert!(long.is_empty(), "{long:#?}");
    }

    #[test]
    fn every_example_is_one_of_its_command() {
        for page in pages() {
            for example in page.examples {
                let words = format!(" {} ", page.command);
                assert!(format!("{example} ").contains(&words), "{}: {example}", page.command);
            }
        }
    }
}
