//! The text of HELP: the syntax, the description, and an example of every command. Tests parse the
//! examples.

use beachdb_base::nearest;

/// One command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Topic {
    /// Its word.
    pub word: &'static str,
    /// Another word for the same.
    pub alias: &'static str,
    /// How it is typed.
    pub usage: &'static str,
    /// What it does, in a few words.
    pub brief: &'static str,
    /// Further details.
    pub more: &'static str,
    /// An example command, and a possible reply.
    pub example: (&'static str, &'static str),
}

/// All commands, with the basic ones first.
pub(crate) const TOPICS: [Topic; 18] = [
    Topic {
        word: "PUT",
        alias: "SET",
        usage: "PUT key value [IFABSENT | IFEXISTS | IFSEQ n]",
        brief: "set a key",
        more: "OK means that the write is durable: a majority of the cluster has it on disk. A condition limits the write: IFABSENT \
            writes only if the key has no value, IFEXISTS only if it has one, IFSEQ only if the value still has this seq, which GET shows. \
            With LEASE id after the value, the key is deleted when this lease ends, and the reply is that of a TXN.",
        example: ("PUT beach \"fine sand\"", "OK seq=2 index=2"),
    },
    Topic {
        word: "GET",
        alias: "",
        usage: "GET key [STALE]",
        brief: "read a key",
        more: "Returns the newest value. With STALE, returns the value that this node has, which may be old. This works without a leader.",
        example: ("GET beach", "VALUE \"fine sand\" seq=2"),
    },
    Topic {
        word: "DEL",
        alias: "DELETE",
        usage: "DEL key [IFABSENT | IFEXISTS | IFSEQ n]",
        brief: "delete a key",
        more: "Deleting a missing key is not an error, except with IFEXISTS.",
        example: ("DEL beach", "OK seq=3 index=3"),
    },
    Topic {
        word: "SCAN",
        alias: "",
        usage: "SCAN [start [end]] [LIMIT n] [REVERSE]",
        brief: "list keys from start to before end, or those of a prefix*",
        more: "Returns 100 entries, or as many as LIMIT says. If there are more, END has more=key: the next start, or with REVERSE the \
            next end. For a prefix, it also has the other bound of the next SCAN: end=key, or with REVERSE start=key.",
        example: ("SCAN a c LIMIT 1", "ENTRY a 1 seq=4\nEND count=1 snapshot=6 more=b"),
    },
    Topic {
        word: "MGET",
        alias: "",
        usage: "MGET key...",
        brief: "read several keys at one revision",
        more: "Returns one line for each key, in the same order, then END.",
        example: (
            "MGET beach tide",
            "VALUE \"fine sand\" seq=2\nNOT_FOUND\nEND count=2 snapshot=6",
        ),
    },
    Topic {
        word: "DELRANGE",
        alias: "",
        usage: "DELRANGE start end",
        brief: "delete all keys from start up to, but not including, end",
        more: "\"\" means no bound: DELRANGE \"\" \"\" deletes everything.",
        example: ("DELRANGE log/2025 log/2026", "OK seq=7 index=7"),
    },
    Topic {
        word: "TXN",
        alias: "",
        usage: "TXN if k = v; put k v; else; get k",
        brief: "compare keys, then read and write atomically",
        more: "The operations are executed if every \"if\" holds, and those after \"else\" if not. Conditions: if KEY = VALUE (also != < >), \
            if KEY exists, if KEY absent, if KEY seq = N, if KEY version = N, if KEY lease = ID. Operations: put KEY VALUE [lease ID], \
            update KEY [value VALUE] [lease ID], del KEY, del-each PREFIX*, get KEY, scan PREFIX*. Reads take limit N, keys-only, count, \
            and snapshot N. The reply has a line for each executed operation. The last line is END then or END else.",
        example: ("TXN if tide = high; put tide low; else; get tide", "PUT\nEND then seq=8"),
    },
    Topic {
        word: "WATCH",
        alias: "",
        usage: "WATCH key | prefix* | start end [FROM n]",
        brief: "wait for a change",
        more: "Returns one line for each change: PUT, DEL, or DELRANGE. Without a change, waits up to a minute for one. END has next=N: type \
            it after FROM in the next WATCH to miss nothing. Old changes are dropped after a time; the error then has the first n that is left.",
        example: (
            "WATCH tide FROM 8",
            "PUT tide low seq=8 version=2 created=4\nEND count=1 next=9",
        ),
    },
    Topic {
        word: "LEASE",
        alias: "",
        usage: "LEASE GRANT 30s | RENEW id | REVOKE id",
        brief: "let keys expire unless they are renewed",
        more: "GRANT returns the id of a new lease. PUT key value LEASE id attaches a key to it. The lease ends and its keys are deleted \
            after its time, unless RENEW starts the time again. REVOKE ends it now. LEASE GET id shows the time that is left and the keys. \
            LEASE LIST shows all leases; after more=true, continue with LEASE LIST AFTER id.",
        example: ("LEASE GRANT 30s", "LEASE 9 ttl_ms=30000 remaining_ms=30000\nEND count=1 seq=9"),
    },
    Topic {
        word: "STATUS",
        alias: "",
        usage: "STATUS",
        brief: "status of this node, as JSON",
        more: "Its role, the leader, its progress, and what it waits for.",
        example: ("STATUS", "{\"node\":1,\"role\":\"leader\",...}"),
    },
    Topic {
        word: "STATS",
        alias: "",
        usage: "STATS",
        brief: "statistics of the engine, as JSON",
        more: "Levels, compaction, cache, and requests by outcome.",
        example: ("STATS", "{\"engine\":{...},...}"),
    },
    Topic {
        word: "MEMBERS",
        alias: "",
        usage: "MEMBERS",
        brief: "members of the cluster, as JSON",
        more: "Every member with its addresses, and whether it votes.",
        example: ("MEMBERS", "{\"node\":1,\"leader\":1,\"members\":[...]}"),
    },
    Topic {
        word: "REGIONS",
        alias: "",
        usage: "REGIONS",
        brief: "key ranges and their addresses, as JSON",
        more: "Each region has a port of its own. After this command, a key of another region gets MOVED instead of NOT_LEADER.",
        example: ("REGIONS", "{\"hosted\":[1,2],\"node\":1,\"region\":1,\"regions\":[...]}"),
    },
    Topic {
        word: "PING",
        alias: "",
        usage: "PING",
        brief: "check that the server answers",
        more: "The reply needs neither the disk nor other nodes.",
        example: ("PING", "PONG"),
    },
    Topic {
        word: "AUTH",
        alias: "",
        usage: "AUTH user token",
        brief: "log in",
        more: "Required if the cluster requires authentication. A wrong token closes the connection.",
        example: ("AUTH alice 0123456789abcdef", "OK"),
    },
    Topic {
        word: "HEX",
        alias: "",
        usage: "HEX ON | OFF",
        brief: "show the binary frame of each command and reply",
        more: "The frames precede the reply, in lines that begin with #. Each row of bytes has its meaning beside it, as in \
            proto-spec/client.md.",
        example: ("HEX ON", "OK hex=on"),
    },
    Topic {
        word: "HELP",
        alias: "",
        usage: "HELP [command]",
        brief: "this list, or one command with an example",
        more: "",
        example: ("HELP PUT", "PUT key value ..."),
    },
    Topic {
        word: "QUIT",
        alias: "EXIT",
        usage: "QUIT",
        brief: "close the connection",
        more: "",
        example: ("QUIT", "BYE"),
    },
];

/// The command with this word, in any case.
#[must_use]
pub fn topic(word: &str) -> Option<&'static Topic> {
    let is = |known: &str| !known.is_empty() && known.eq_ignore_ascii_case(word);
    TOPICS.iter().find(|topic| is(topic.word) || is(topic.alias))
}

/// The command that the user may have meant.
pub(super) fn meant(word: &str) -> Option<&'static str> {
    // The beginning of a transaction here or elsewhere, or a line of one that must be a single
    // line.
    const TXN: [&str; 7] = ["if", "then", "else", "begin", "end", "multi", "transaction"];
    if TXN.iter().any(|known| known.eq_ignore_ascii_case(word)) {
        return Some("TXN");
    }
    nearest(
        word,
        TOPICS.iter().flat_map(|topic| [topic.word, topic.alias]).filter(|w| !w.is_empty()),
    )
}

/// What HELP answers: all commands, or one of them. The last line is END.
#[must_use]
pub fn text(topic: Option<&Topic>) -> String {
    let Some(topic) = topic else {
        let lines = TOPICS.iter().map(|topic| {
            // The full syntax does not fit in the column. HELP PUT and HELP WATCH show it.
            let usage = topic.usage.replace("[IFABSENT | IFEXISTS | IFSEQ n]", "[IF...]");
            let usage = usage.replace(" | start end", "");
            format!("{usage:<40}{}\n", topic.brief)
        });
        return lines.collect::<String>()
            + "Quote keys and values that contain spaces or binary data: \"a b\". Escapes: \\xNN \\n \\r \\t \\\\ \\\".\nTry: HELP \
                PUT\nEND\n";
    };
    let mut out = format!("{}: {}.", topic.usage, topic.brief);
    if !topic.alias.is_empty() {
        out += &format!(" {} is the same.", topic.alias);
    }
    let mut column = usize::MAX;
    for word in topic.more.split(' ').filter(|word| !word.is_empty()) {
        // As wide as a terminal.
        let fits = column.saturating_add(word.len()) < 80;
        column = if fits { column + 1 } else { 0 } + word.len();
        out.push(if fits { ' ' } else { '\n' });
        out += word;
    }
    let (line, answer) = topic.example;
    out += &format!("\nExample:\n  {line}\n  {}\nEND\n", answer.replace('\n', "\n  "));
    out
}

#[cfg(test)]
mod tests {
    use super::super::{InlineCommand, parse};
    use super::*;

    #[test]
    fn every_command_has_help_whose_example_is_such_a_command() {
        for topic in &TOPICS {
            let (line, _) = topic.example;
            assert!(line.starts_with(topic.word), "{line}");
            parse(line.as_bytes()).unwrap_or_else(|e| panic!("{line}: {e}"));
            let asked = format!("help {}", topic.word.to_lowercase());
            assert_eq!(parse(asked.as_bytes()), Ok(InlineCommand::Help(Some(topic))));
            let text = text(Some(topic));
            assert!(text.starts_with(topic.usage) && text.ends_with("\nEND\n"), "{text}");
            assert!(text.lines().all(|line| line.len() <= 100), "{text}");
            if !topic.alias.is_empty() {
                assert_eq!(super::topic(topic.alias), Some(topic));
            }
        }
    }

    #[test]
    fn the_overview_has_one_short_line_for_each_command() {
        let text = text(None);
        assert!(text.lines().all(|line| line.len() <= 100 && line.is_ascii()), "{text}");
        assert_eq!(text.lines().count(), TOPICS.len() + 3);
    }
}
