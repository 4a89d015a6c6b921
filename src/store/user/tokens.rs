//! [`Tokens`]: the login tokens of etcd's API. Each one is a row that follows the row of its user.
//!
//! Invariants:
//! - A token belongs to a user who exists, and whose password has not changed since the login.
//! - A user has at most as many as the [`TokenLimit`] allows.
//! - The login of another user never ends one of a user's last [`OWN_TOKENS`], unless it is idle.

use beachdb_base::access::{
    SEALED_TOKEN_S, TOKEN_IDLE_S, TOKEN_USE_STEP_S, TokenHash, TokenUse, USER_ROWS, Verifier,
};
use beachdb_base::{InternalOp, LogIndex};
use std::collections::{BTreeMap, BTreeSet};

/// Every user can have this many tokens.
const OWN_TOKENS: usize = 1_024;
/// With [`TokenLimit::Many`], a user can have this many. That is enough for 30,000 clients, and for
/// the unused tokens of those that have restarted.
const MAX_USER_TOKENS: usize = 40_000;
/// If all users together have this many, those with more than [`OWN_TOKENS`] lose some.
const MAX_TOKENS: usize = 100_000;
/// A limit is near if fewer places than this are free.
const NEAR_TOKENS: usize = OWN_TOKENS / 2;

/// How many tokens a user can have. All replicas must end the same tokens, so an entry raises it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenLimit {
    /// The limit in a log that lacks the feature for many logins.
    Few,
    /// The limit in a log that has it.
    Many,
}

impl TokenLimit {
    const fn of_user(self) -> usize {
        match self {
            Self::Few => OWN_TOKENS,
            Self::Many => MAX_USER_TOKENS,
        }
    }
}

/// The step between the recorded uses of a token that further logins may soon displace.
const AT_RISK_STEP_S: u64 = 10;

/// The hash in the row of a replaced verifier. No token has it.
const NO_TOKEN: TokenHash = TokenHash([0; 32]);

/// The time of a token's recorded use, and the entry that recorded it.
type Age = (u64, LogIndex);

/// The tokens of all users.
#[derive(Clone, Debug, Default)]
pub(super) struct Tokens {
    by_hash: BTreeMap<TokenHash, (String, Age)>,
    /// The oldest token comes first. No set is empty.
    by_user: BTreeMap<String, BTreeSet<(Age, TokenHash)>>,
    /// By user: a fast verifier, and the time at which a slow one has replaced it. The tokens of
    /// earlier versions are sealed with it.
    replaced: BTreeMap<String, (Verifier, u64)>,
    /// By user: the last entry that created a token. No row has it, and no apply step reads it.
    last_logins: BTreeMap<String, LogIndex>,
    /// A user has been near [`OWN_TOKENS`] since the rows were read. No apply step reads it.
    has_many: bool,
}

impl PartialEq for Tokens {
    fn eq(&self, other: &Self) -> bool {
        (&self.by_hash, &self.replaced) == (&other.by_hash, &other.replaced)
    }
}

impl Eq for Tokens {}

impl Tokens {
    /// The user of a token, and the time of its recorded use.
    fn get(&self, hash: TokenHash) -> Option<(&str, u64)> {
        self.by_hash.get(&hash).map(|(user, (used_s, _))| (&user[..], *used_s))
    }

    /// The same, but a token that the limit may soon end counts as almost one step older. Its use
    /// is then recorded earlier, so that new logins do not displace a token that is in use.
    pub fn get_for_use(&self, hash: TokenHash, limit: TokenLimit) -> Option<(&str, u64)> {
        let (user, (used_s, index)) = self.by_hash.get(&hash)?;
        let own = &self.by_user[user];
        let (((_, first), _), ((_, last), _)) = own.first().zip(own.last())?;
        let is_near_limit = own.len() + NEAR_TOKENS > limit.of_user()
            || own.len() > OWN_TOKENS && self.by_hash.len() + NEAR_TOKENS > MAX_TOKENS;
        let is_at_risk = is_near_limit
            && index.0 <= first.0.midpoint(last.0)
            && self.last_logins.get(user) > Some(index);
        let older_s = if is_at_risk { TOKEN_USE_STEP_S - AT_RISK_STEP_S } else { 0 };
        Some((user, used_s.saturating_sub(older_s)))
    }

    /// Adds a token or replaces its age, without a row.
    pub fn keep(&mut self, index: LogIndex, token: &TokenUse) {
        if token.hash == NO_TOKEN {
            let replaced = token.rehashed.map(|fast| (token.user.clone(), (fast, token.used_s)));
            return self.replaced.extend(replaced);
        }
        let age = (token.used_s, index);
        let own = self.by_user.entry(token.user.clone()).or_default();
        if let Some((_, old)) = self.by_hash.insert(token.hash, (token.user.clone(), age)) {
            own.remove(&(old, token.hash));
        }
        own.insert((age, token.hash));
        self.has_many |= own.len() + NEAR_TOKENS > OWN_TOKENS;
    }

    pub const fn has_many(&self) -> bool {
        self.has_many
    }

    #[cfg(test)]
    pub fn replaced(&self, user: &str) -> Option<Verifier> {
        self.replaced.get(user).map(|(fast, _)| *fast)
    }

    /// Keeps the verifier that the login `by` replaces, until the sealed tokens have expired.
    pub fn keep_replaced(
        &mut self,
        index: LogIndex,
        by: &TokenUse,
        fast: Verifier,
        rows: &mut Vec<InternalOp>,
    ) {
        self.store(index, TokenUse { hash: NO_TOKEN, rehashed: Some(fast), ..by.clone() }, rows);
    }

    /// Applies a use. Any use removes the replaced verifiers that no sealed token needs any more.
    pub fn record(
        &mut self,
        index: LogIndex,
        token: TokenUse,
        limit: TokenLimit,
        rows: &mut Vec<InternalOp>,
    ) {
        let is_news = match self.get(token.hash) {
            None => token.is_new && token.hash != NO_TOKEN,
            Some((user, used_s)) => user == token.user && used_s < token.used_s,
        };
        if !is_news {
            return;
        }
        let is_over =
            |_: &_, (_, at_s): &mut (_, u64)| at_s.saturating_add(SEALED_TOKEN_S) <= token.used_s;
        let over = self.replaced.extract_if(.., is_over);
        rows.extend(over.map(|(user, _)| InternalOp::delete(&row(&user, NO_TOKEN))));
        if !self.by_hash.contains_key(&token.hash) {
            self.last_logins.insert(token.user.clone(), index);
            self.make_room(&token, limit, rows);
        }
        self.store(index, TokenUse { rehashed: None, ..token }, rows);
    }

    /// Ends the idle tokens of a new token's user, and one more token if a limit is reached.
    fn make_room(&mut self, new: &TokenUse, limit: TokenLimit, rows: &mut Vec<InternalOp>) {
        let is_idle = |own: &BTreeSet<(Age, TokenHash)>| {
            own.first()
                .is_some_and(|((at_s, _), _)| at_s.saturating_add(TOKEN_IDLE_S) <= new.used_s)
        };
        while self
            .by_user
            .get(&new.user)
            .is_some_and(|own| own.len() >= limit.of_user() || is_idle(own))
        {
            self.end_oldest(&new.user, rows);
        }

        // Only a user's own login removes that user's expired tokens, so they can remain. They are
        // ended first.
        if limit == TokenLimit::Many && self.by_hash.len() >= MAX_TOKENS {
            let places = |user: &str, own: &BTreeSet<_>| own.len() + usize::from(user == new.user);
            let users = self.by_user.iter();
            let users = users.filter(|(user, own)| is_idle(own) || places(user, own) > OWN_TOKENS);
            let loser = users.max_by_key(|(user, own)| (is_idle(own), places(user, own)));
            if let Some(user) = loser.map(|(user, _)| user.clone()) {
                self.end_oldest(&user, rows);
            }
        }
    }

    fn end_oldest(&mut self, user: &str, rows: &mut Vec<InternalOp>) {
        let own = self.by_user.get_mut(user).expect("the user has tokens");
        let (_, hash) = own.pop_first().expect("no set is empty");
        if own.is_empty() {
            self.by_user.remove(user);
        }
        self.by_hash.remove(&hash);
        rows.push(InternalOp::delete(&row(user, hash)));
    }

    fn store(&mut self, index: LogIndex, token: TokenUse, rows: &mut Vec<InternalOp>) {
        self.keep(index, &token);
        let name = row(&token.user, token.hash);
        let stored = TokenUse { is_new: true, ..token }.encode();
        rows.push(InternalOp::put(&name, [&index.0.to_be_bytes(), &stored[..]].concat()));
    }

    /// Ends all tokens of a user.
    pub fn end_all(&mut self, user: &str, rows: &mut Vec<InternalOp>) {
        self.last_logins.remove(user);
        rows.extend(self.replaced.remove(user).map(|_| InternalOp::delete(&row(user, NO_TOKEN))));
        for (_, hash) in self.by_user.remove(user).unwrap_or_default() {
            self.by_hash.remove(&hash);
            rows.push(InternalOp::delete(&row(user, hash)));
        }
    }
}

/// No name contains a space, so this is never the row of a user.
pub(super) fn row(user: &str, hash: TokenHash) -> Vec<u8> {
    [&[USER_ROWS], user.as_bytes(), b" ", &hash.0].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(number: usize) -> TokenHash {
        TokenHash::of(&number.to_string())
    }

    fn use_of(number: usize) -> TokenUse {
        let user = "app".to_owned();
        TokenUse { user, user_id: 1, hash: hash(number), used_s: 5, is_new: false, rehashed: None }
    }

    fn record(tokens: &mut Tokens, number: usize, used_s: u64, is_new: bool) -> usize {
        let token = TokenUse { used_s, is_new, ..use_of(number) };
        let mut rows = Vec::new();
        tokens.record(LogIndex(number as u64), token, TokenLimit::Few, &mut rows);
        rows.len()
    }

    #[test]
    fn limit_ends_the_least_recently_used_token() {
        let mut tokens = Tokens::default();
        (0..OWN_TOKENS).for_each(|number| _ = record(&mut tokens, number, 5, true));
        assert_eq!(record(&mut tokens, 0, 6, false), 1);
        assert_eq!(record(&mut tokens, OWN_TOKENS, 6, true), 2);
        assert_eq!((tokens.get(hash(0)), tokens.get(hash(1))), (Some(("app", 6)), None));
        assert_eq!(record(&mut tokens, 1, 7, false), 0, "a use does not revive a token");
    }

    /// Logs a user in with the tokens of these numbers.
    fn log_in(tokens: &mut Tokens, user: &str, numbers: std::ops::Range<usize>, used_s: u64) {
        for number in numbers {
            let token = TokenUse { user: user.to_owned(), used_s, is_new: true, ..use_of(number) };
            tokens.record(LogIndex(number as u64), token, TokenLimit::Many, &mut Vec::new());
        }
    }

    #[test]
    fn total_ends_idle_tokens_and_then_those_of_the_largest_user() {
        let mut tokens = Tokens::default();
        let counts = |tokens: &Tokens| Vec::from_iter(tokens.by_user.values().map(BTreeSet::len));
        log_in(&mut tokens, "a", 0..20_000, 0);
        log_in(&mut tokens, "b", 20_000..60_010, TOKEN_IDLE_S);
        assert_eq!(counts(&tokens), [20_000, MAX_USER_TOKENS]);

        log_in(&mut tokens, "c", 70_000..100_000, TOKEN_IDLE_S);
        assert_eq!(tokens.get_for_use(hash(70_000), TokenLimit::Many), Some(("c", TOKEN_IDLE_S)));
        log_in(&mut tokens, "d", 100_000..130_000, TOKEN_IDLE_S);
        assert_eq!(counts(&tokens), [MAX_USER_TOKENS, 30_000, 30_000]);

        log_in(&mut tokens, "e", 130_000..131_000, TOKEN_IDLE_S);
        assert_eq!(counts(&tokens), [39_000, 30_000, 30_000, 1_000]);
    }

    #[test]
    fn older_half_of_many_tokens_is_due() {
        let mut tokens = Tokens::default();
        record(&mut tokens, 0, 1_000, true);
        assert_eq!(tokens.get_for_use(hash(0), TokenLimit::Few), Some(("app", 1_000)));
        (1..OWN_TOKENS).for_each(|number| _ = record(&mut tokens, number, 1_000, true));
        let times =
            [511, 512].map(|number| tokens.get_for_use(hash(number), TokenLimit::Few).unwrap().1);
        assert_eq!(times, [1_000 - TOKEN_USE_STEP_S + AT_RISK_STEP_S, 1_000]);

        // Without a further login, each token is recorded early only once.
        for number in 0..OWN_TOKENS {
            let token = TokenUse { used_s: 1_010, ..use_of(number) };
            tokens.record(
                LogIndex((OWN_TOKENS + number) as u64),
                token,
                TokenLimit::Few,
                &mut Vec::new(),
            );
        }
        assert_eq!(tokens.get_for_use(hash(0), TokenLimit::Few), Some(("app", 1_010)));
    }

    #[test]
    fn replaced_verifier_outlasts_sealed_tokens() {
        let fast = Verifier::of_password(b"sand", || 7);
        let by = TokenUse { user: "rare".to_owned(), ..use_of(0) };
        let (mut tokens, mut rows) = (Tokens::default(), Vec::new());
        tokens.keep_replaced(LogIndex(1), &by, fast, &mut rows);
        let stored = beachdb_base::access::AccessEntry::decode(&rows[0].value().unwrap()[8..]);
        let Ok(beachdb_base::access::AccessEntry::TokenUse(stored)) = stored else { panic!() };
        let mut restarted = Tokens::default();
        restarted.keep(LogIndex(1), &stored);
        assert_eq!(restarted, tokens);

        record(&mut tokens, 2, 4 + SEALED_TOKEN_S, true);
        assert_eq!(tokens.replaced("rare"), Some(fast));
        assert_eq!(record(&mut tokens, 2, 5 + SEALED_TOKEN_S, false), 2);
        assert_eq!(tokens.replaced("rare"), None);
        restarted.end_all("rare", &mut rows);
        assert_eq!((restarted, rows.len()), (Tokens::default(), 2));
    }

    #[test]
    fn login_removes_idle_tokens() {
        let mut tokens = Tokens::default();
        record(&mut tokens, 0, 0, true);
        record(&mut tokens, 1, 1, true);
        record(&mut tokens, 2, TOKEN_IDLE_S, true);
        assert_eq!((tokens.get(hash(0)), tokens.get(hash(1))), (None, Some(("app", 1))));
        tokens.end_all("app", &mut Vec::new());
        assert_eq!(tokens, Tokens::default());
    }
}
