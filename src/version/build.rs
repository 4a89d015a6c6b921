//! Asks git for the commit of a build that is to be installed.

use std::path::Path;
use std::process::Command;

/// The sources of the programs.
const SOURCES: [&str; 5] =
    ["../../src", "../../tools", "../../loadgen/src", "../../Cargo.toml", "../../Cargo.lock"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let version = env!("CARGO_PKG_VERSION");
    let Some(mut commit) = wants_commit().then(head).flatten() else {
        return println!("cargo::rustc-env=BEACH_VERSION_TEXT={version}");
    };
    // In a debug build, every edit would otherwise compile all programs again.
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    if is_release && has_changes() {
        commit.push_str("-dirty");
    }
    println!("cargo::rustc-env=BEACH_COMMIT={commit}");
    println!("cargo::rustc-env=BEACH_VERSION_TEXT={version} ({commit})");
}

/// Most builds omit their commit, because each commit would compile all programs again.
fn wants_commit() -> bool {
    println!("cargo::rerun-if-env-changed=BEACH_NAME_COMMIT");
    // Cargo creates this file in its own checkout of a git URL.
    std::env::var("BEACH_NAME_COMMIT").is_ok_and(|value| value == "1")
        || Path::new("../../.cargo-ok").exists()
}

/// The checked-out commit, or `None` outside a checkout of BeachDB.
fn head() -> Option<String> {
    // A copy of this crate may be inside the repository of a different project.
    if git(&["rev-parse", "--show-prefix"])? != "src/version/" {
        return None;
    }
    // These files change with the branch and the commit. A worktree has them in another directory.
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "logs/HEAD", &branch] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // A missing file would make every build run this script again.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn has_changes() -> bool {
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
    }
    let status = ["--no-optional-locks", "status", "--porcelain", "--untracked-files=no", "--"];
    git(&[&status[..], &SOURCES[..]].concat()).is_some_and(|changes| !changes.is_empty())
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
