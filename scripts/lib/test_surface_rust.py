"""Tests the check of the Rust API with small crates: `python3 -m unittest discover -s scripts/lib -t scripts`."""

import json
import os
import subprocess
import unittest

from . import rustdoc, surface_rust

# Each case is the source of a release, and the source after a change.
BREAKING = [
    ("pub fn f() {}", "fn f() {}"),
    ("pub fn f(_: u8) {}", "pub fn f(_: u16) {}"),
    ("pub fn f(_: &u8) {}", "pub fn f(_: &'static u8) {}"),
    ("pub fn f() -> std::io::Error {}", "pub fn f() -> std::fmt::Error {}"),
    ("pub fn f<T>(_: T) {}", "pub fn f<T: Send>(_: T) {}"),
    ("pub fn f(_: impl Fn(u8)) {}", "pub fn f(_: impl Fn(u8) -> bool) {}"),
    ("pub fn f() {}", "pub unsafe fn f() {}"),
    ("pub const fn f() {}", "pub fn f() {}"),
    ("pub const A: [u8; 1] = [0];", "pub const A: [u8; 2] = [0, 0];"),
    ("pub type A = u8;", "pub type A = u16;"),
    ("pub struct S { pub a: u8 }", "pub struct S { pub a: u16 }"),
    ("pub struct S(u8);", "pub struct S(std::rc::Rc<u8>);"),
    ("#[derive(Clone)] pub struct S;", "pub struct S;"),
    ("pub struct S; impl From<S> for u8 { fn from(_: S) -> u8 {} }", "pub struct S;"),
    ("pub struct S; impl S { pub fn f(&self) {} }", "pub struct S; impl S { pub fn f(&mut self) {} }"),
    ("pub struct S; pub use self::S as T;", "pub struct S; pub struct T;"),
    ("pub enum E { A, B }", "pub enum E { A }"),
    ("pub trait T {}", "pub trait T: Send {}"),
    ("pub trait T {}", "pub trait T { fn f<A>(&self) {} }"),
    ("pub trait T {} impl<A: Send> T for A {}", "pub trait T {}"),
    ("#[doc(hidden)] pub fn f() {}", ""),
]
COMPATIBLE = [
    ("pub fn f(a: u8) {}", "pub const fn f(b: u8) {} pub fn g() {}"),
    ("pub fn f<T: Send + Sync>(_: T) {}", "pub fn f<T>(_: T) where T: Sync + Send {}"),
    ("pub fn f(_: Vec<u8>) {}", "pub type A<T> = Vec<T>; pub fn f(_: A<u8>) {}"),
    ("pub struct S { a: u8 }", "#[derive(Clone)] pub struct S { b: u16, pub c: u8 }"),
    ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }"),
    ("pub struct S; impl S { pub fn f() -> S {} }", "pub struct S; impl S { pub fn f() -> Self {} }"),
    ("pub struct S; pub fn f(_: S) {}", "mod m { pub struct A; } pub use self::m::{*, A as S}; pub fn f(_: A) {}"),
    ("pub enum E { B }", "pub enum E { A, B }"),
    ("pub trait T { fn f(&self); }", "pub trait T { fn f(&self) {} fn g(&self) {} }"),
]


def document(modules: dict[str, str]) -> rustdoc.Crates:
    source = "".join(f"pub mod {name} {{ {text} }}\n" for name, text in modules.items())
    command = ["rustdoc", "-", "--crate-name=beachdb_base", "--edition=2024", "--out-dir=-", *rustdoc.JSON_FLAGS]
    output = subprocess.check_output(command, input=source, text=True, env={**os.environ, "RUSTC_BOOTSTRAP": "1"})
    return rustdoc.Crates({"beachdb_base": json.loads(output)})


def find_breaks(before: dict[str, str], after: dict[str, str]) -> list[str]:
    recorded = surface_rust.to_text(surface_rust.list_facts(document(before)))
    return list(surface_rust.find_breaks(document(after), surface_rust.from_text(recorded)))


def reported(cases: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Returns the cases for which the check reports a break. Each case is a module of one crate."""
    modules = {f"case_{number:03}": case for number, case in enumerate(cases)}
    breaks = find_breaks({name: case[0] for name, case in modules.items()}, {name: case[1] for name, case in modules.items()})
    return [case for name, case in modules.items() if any(name in line for line in breaks)]


class RustApi(unittest.TestCase):
    def test_breaking_changes_are_reported(self) -> None:
        self.assertEqual(reported(BREAKING), BREAKING)

    def test_compatible_changes_pass(self) -> None:
        self.assertEqual(reported(COMPATIBLE + [(before, before) for before, _ in BREAKING]), [])

    def test_type_without_a_path_is_compared(self) -> None:
        source = "mod m { pub struct S(pub u8); } pub fn f() -> m::S {}"
        breaks = find_breaks({"a": source}, {"a": source.replace("u8", "u16")})
        self.assertEqual(breaks, ["GONE struct beachdb_base::_::S: Self.0: u8"])

    def test_new_records_omit_only_hidden_items(self) -> None:
        hidden = "#[doc(hidden)] pub mod internal { pub struct I; } impl S { #[doc(hidden)] pub fn h() {} }"
        hidden += " pub trait T { #[doc(hidden)] fn h(&self) {} }"
        recorded = surface_rust.list_documented_facts(document({"a": f"pub struct S; impl S {{ pub fn f() {{}} }} {hidden}"}))
        breaks = list(surface_rust.find_breaks(document({"a": "pub struct S; pub trait T {}"}), recorded))
        self.assertEqual(breaks, ["GONE struct beachdb_base::a::S: fn f()"])

    def test_record_has_only_what_the_manual_reaches(self) -> None:
        surface = {
            "mod beachdb_client": {"use beachdb_client::Client"},
            "struct beachdb_client::Client": {"fn write(beachdb_base::Batch)"},
            "struct beachdb_base::Batch": {"fn put()", "fn rules(beachdb_base::Rules)"},
            "struct beachdb_base::Rules": {"fn new()"},
        }
        expected = {group: facts for group, facts in surface.items() if "client" in group} | {"struct beachdb_base::Batch": {"fn put()"}}
        self.assertEqual(surface_rust.promised(surface, "batch.put(key, value)"), expected)
