//! The texts of `beachd -h` and `beachd --help`, except those in the table of settings.

/// All of `-h`. It fits on one screen, so it has only the flags of a first node or cluster.
pub(super) const SUMMARY: &str = "\
A Raft-replicated key-value database that shows its work

Usage: beachd [OPTIONS]
       beachd <COMMAND>

Commands:
  demo          Run three nodes with a load, and a page that can disturb them
  restore       Create a new cluster from a backup, archive, or etcd backup
  verify        Check a backup, an archive, or an unused data directory
  export        Print the keys of a prefix in a backup or an archive
  rejoin        Move damaged data aside, to return as a new member
  recover       Continue alone after the loss of a majority; can lose writes
  check-config  Report every problem in the settings
  print-config  Print every setting with its value and origin
  health        Check whether the node on this machine is alive
  etcd          Run with etcd's flags, variables, and default ports

Common options:
      --config <FILE>            Read settings from this TOML file
      --data-dir <DIR>           Data directory [default: ./beachd-data]
      --listen <HOST:PORT>       For clients [default: 127.0.0.1:7400]
      --peer-listen <HOST:PORT>  For other nodes [default: 127.0.0.1:7401]
      --http <HOST:PORT|off>     Live page and metrics [default: 127.0.0.1:7402]
      --node-id <N>              Number of this node [default: 1]
      --cluster-id <NAME>        Name of the cluster [default: beachdb]
      --join                     Wait for beachctl init or beachctl member add
      --tls-cert <FILE>          Use TLS for clients, with this certificate
      --tls-key <FILE>           Private key of that certificate
      --insecure                 Allow other machines without authentication
      --log <LEVEL>              Level of the log on stderr [default: info]
      --help                     Print all options, with more examples
  -V, --version                  Print version

Examples:
  beachd                         a durable single-node database
  beachctl put beach sand        a write, from another terminal
  nc 127.0.0.1 7400              the same database through netcat; type HELP";

/// The end of `--help`.
pub(crate) const EXAMPLES: &str = "\
Examples:
  beachd                   a durable single-node database in ./beachd-data
  beachd demo              three nodes to watch and to disturb in a browser
  beachd --data-dir /var/lib/beachd --listen 0.0.0.0:7400 \\
         --tls-cert server.pem --tls-key server.key --tls-client-ca ca.pem
  BEACHD_MAX_CONNECTIONS=500 beachd --config /etc/beachd.toml

For a cluster, start each node with its own number and addresses, and then run init once. Use \
--insecure only in a private network; in other networks, use certificates:
  beachd --node-id 1 --join --insecure \\
         --listen 10.0.0.1:7400 --peer-listen 10.0.0.1:7401
  beachctl init 1=10.0.0.1:7401 2=10.0.0.2:7401 3=10.0.0.3:7401
If a deployment cannot run init, give all nodes the same --initial-cluster instead of --join.

To add a node, start it in the same way, with the --cluster-id of the cluster. Then add it, and \
make it a voter:
  beachctl --endpoints 10.0.0.1:7400 member add 4=10.0.0.4:7401
  beachctl --endpoints 10.0.0.1:7400 member promote 4

In the config file, the settings have the same names without the leading dashes. Write one `name = value` per line:
  data-dir = \"/var/lib/beachd\"
  memtable-size = \"128MiB\"
  idle-timeout = \"5m\"
A flag overrides an environment variable (BEACHD_DATA_DIR, ...), and a variable overrides the config file.

SIGHUP reloads the config file. These settings change without a restart: log, max-connections, \
idle-timeout, frame-timeout, keepalive-interval, keepalive-timeout, drain-timeout, snapshot-rate, \
cache, history, slow-log, p99-bound, expect-archive, standby. The log lists the settings that have \
changed and those that need a restart.

SIGUSR1 writes the node's last events to a file in the data directory, for beachctl trace show.

Exit codes: 0 stopped by SIGTERM or SIGINT, 1 failed, 2 usage error.";

#[cfg(test)]
mod tests {
    use super::super::Cli;
    use crate::config::settings::{ALL, DefaultValue};
    use crate::config::tests::read;
    use clap::CommandFactory;

    fn help(flag: &str) -> String {
        let help = read(["beachd", flag]).unwrap_err();
        assert_eq!(help.exit_code(), 0);
        help.to_string()
    }

    #[test]
    fn summary_has_all_commands_and_real_flags_and_defaults() {
        let (summary, full) = (help("-h"), help("--help"));
        for command in Cli::command().get_subcommands() {
            assert!(summary.contains(&format!("\n  {command} ")), "{command}");
        }
        for flag in summary.split_whitespace().filter(|word| word.starts_with("--")) {
            assert!(full.split([' ', '[', '\n']).any(|word| word == flag), "{flag}");
        }
        for (row, shown) in summary.lines().filter_map(|line| line.split_once("[default: ")) {
            let setting = ALL.iter().find(|it| row.contains(&format!("--{} ", it.name))).unwrap();
            let DefaultValue::Fixed(default) = setting.default else { panic!("{row}") };
            assert_eq!(shown, format!("{default}]"));
        }
    }

    #[test]
    fn full_help_has_every_setting_and_leads_with_init() {
        let full = help("--help");
        for setting in ALL {
            assert!(full.contains(&format!("\n      --{}", setting.name)), "{}", setting.name);
        }
        let (_, examples) = full.split_once("Examples:").unwrap();
        assert!(examples.find("beachctl init").unwrap() < examples.find("--initial-").unwrap());
    }
}
