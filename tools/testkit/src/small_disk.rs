//! [`SmallDisk`]: a small file system for one daemon, which a test fills and empties.
//!
//! ```text
//!   unshare --mount ─► ext4 in an image on a loop device  ◄── beachd under nsenter has its
//!                      (a tmpfs without loop devices,         directory there
//!                      or the file system that a test names)
//!                      balloon: a file that takes the space that the daemon must not have
//! ```
//!
//! It is mounted in a namespace of its own, so it needs root, nobody else sees it, and it goes away
//! with the test.

use crate::{Ability, Lack};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// What the balloon is filled up with at the end.
const PIECE: usize = 4 << 10;

/// A small file system that only the processes in its mount namespace see.
pub struct SmallDisk {
    /// Keeps the namespace.
    holder: Child,
    at: PathBuf,
}

impl SmallDisk {
    /// Mounts one at a new directory; `Err` says why there can be none.
    pub fn new(at: &Path, mib: u32) -> Result<Self, Lack> {
        Self::mounted_by(
            "truncate -s \"$2\"m \"$1\" && mkfs.ext4 -q -F -m 0 \"$1\" && mount -o loop \"$1\" \"$0\" && rmdir \"$0\"/lost+found \
             || mount -t tmpfs -o size=\"$2\"m small \"$0\"",
            at,
            mib,
        )
        .map_err(|_| Ability::Mounts.lacking("neither ext4 nor tmpfs can be mounted"))
    }

    /// The same, but always a tmpfs.
    pub fn in_memory(at: &Path, mib: u32) -> Result<Self, Lack> {
        Self::mounted_by("mount -t tmpfs -o size=\"$2\"m small \"$0\"", at, mib)
            .map_err(|_| Ability::Mounts.lacking("no tmpfs can be mounted"))
    }

    /// The same with the file system that this command makes of a file, and no other.
    pub fn formatted(mkfs: &str, needs: Ability, at: &Path, mib: u32) -> Result<Self, Lack> {
        let script = format!(
            "truncate -s \"$2\"m \"$1\" && {mkfs} \"$1\" > /dev/null && mount -o loop \"$1\" \"$0\" && rm -rf \"$0\"/lost+found"
        );
        Self::mounted_by(&script, at, mib)
            .map_err(|_| needs.lacking(format!("the image of {mkfs} cannot be mounted")))
    }

    /// `script` mounts it at `$0`, with `$2` MiB in the file `$1`.
    fn mounted_by(script: &str, at: &Path, mib: u32) -> Result<Self, String> {
        fs::create_dir_all(at).map_err(|e| e.to_string())?;
        let image = at.with_extension("image");
        let script = format!("{{ {script}; }} || exit 1; echo mounted; exec sleep 600");
        let mut holder = Command::new("unshare")
            .args(["--mount", "--propagation", "private", "sh", "-c", &script])
            .args([at, &image])
            .arg(mib.to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|e| format!("unshare: {e}"))?;
        let mut line = String::new();
        let stdout = holder.stdout.take().expect("piped");
        let read = BufReader::new(stdout).read_line(&mut line);
        let disk = Self { holder, at: at.to_path_buf() };
        if read.is_err() || line != "mounted\n" {
            return Err("it is not mounted".into());
        }
        Ok(disk)
    }

    /// Where it is mounted, for who is inside.
    pub fn at(&self) -> &Path {
        &self.at
    }

    /// `nsenter` into it: what runs a program that sees it.
    pub fn wrap(&self) -> Vec<String> {
        ["nsenter", "-t", &self.holder.id().to_string(), "-m"].map(str::to_owned).to_vec()
    }

    /// Does something where it is mounted, with `$0` for the place.
    pub fn inside(&self, script: &str) {
        let [nsenter, wrap @ ..] = &self.wrap()[..] else { unreachable!("it has a program") };
        let mut command = Command::new(nsenter);
        let done = command.args(wrap).args(["sh", "-c", script]).arg(&self.at).output();
        let done = done.expect("nsenter is there");
        assert!(done.status.success(), "{script}: {done:?}");
    }

    /// A path on it, as seen from outside.
    pub fn outside(&self, name: &str) -> PathBuf {
        let inside = self.at.join(name);
        let relative = inside.strip_prefix("/").expect("absolute");
        PathBuf::from(format!("/proc/{}/root", self.holder.id())).join(relative)
    }

    /// Bytes that are free.
    pub fn free(&self) -> u64 {
        let asked = Command::new("stat").args(["-f", "-c", "%a %S"]).arg(self.outside("")).output();
        let text = String::from_utf8(asked.expect("stat is there").stdout).expect("text");
        let mut numbers = text.split_whitespace().map(|n| n.parse::<u64>().expect("a number"));
        numbers.next().expect("blocks") * numbers.next().expect("their size")
    }

    /// Takes everything but about this many bytes; with 0 really everything.
    pub fn fill(&self, but: u64) {
        let balloon = self.outside("balloon");
        let bytes = self.free().saturating_sub(but.max(1 << 20));
        let mut fallocate = Command::new("fallocate");
        let took = fallocate.args(["-l", &bytes.to_string()]).arg(&balloon).status();
        // It also fails if the daemon has just taken some of the space. Writes then take the rest.
        let has_all = took.expect("fallocate is there").success();
        assert!(has_all || but == 0, "{bytes} bytes for the balloon");
        if but == 0 {
            let mut rest = fs::OpenOptions::new().append(true).open(&balloon).expect("ours");
            while rest.write_all(&[1; PIECE]).is_ok() {}
        }
    }

    /// Everything is the daemon's again.
    pub fn empty(&self) {
        fs::remove_file(self.outside("balloon")).expect("ours");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(self.holder.kill());
        drop(self.holder.wait());
    }
}
