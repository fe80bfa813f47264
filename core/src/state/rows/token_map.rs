//! An ordered map keyed by fencing token. Tokens are issued and mostly removed in sequence, so the
//! map is a B-tree of chunks of adjacent tokens, rebalanced only once per chunk. With one entry per
//! token, moving values between nodes would cost more than the rest of applying an attempt.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// The tokens per chunk. It is small because a long-running attempt pins its whole chunk.
const CHUNK: u64 = 8;

type Chunk<T> = Box<[Option<T>; CHUNK as usize]>;

/// An ordered map from fencing tokens to values.
#[derive(Debug)]
pub(crate) struct TokenMap<T> {
    /// Keyed by `token / CHUNK`. No chunk is empty.
    chunks: BTreeMap<u64, Chunk<T>>,
    len: usize,
}

impl<T> Default for TokenMap<T> {
    fn default() -> Self {
        Self { chunks: BTreeMap::new(), len: 0 }
    }
}

impl<T> TokenMap<T> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, token: u64) -> Option<&T> {
        self.chunks.get(&(token / CHUNK))?[place(token)].as_ref()
    }

    pub(crate) fn insert(&mut self, token: u64, value: T) {
        let chunk = self.chunks.entry(token / CHUNK);
        let chunk = chunk.or_insert_with(|| Box::new([const { None }; CHUNK as usize]));
        if chunk[place(token)].replace(value).is_none() {
            self.len += 1;
        }
    }

    pub(crate) fn take(&mut self, token: u64) -> Option<T> {
        let chunk = self.chunks.get_mut(&(token / CHUNK))?;
        let taken = chunk[place(token)].take()?;
        self.len -= 1;
        if chunk.iter().all(Option::is_none) {
            self.chunks.remove(&(token / CHUNK));
        }
        Some(taken)
    }

    pub(crate) fn range_from(&self, token: u64) -> impl Iterator<Item = (u64, &T)> {
        let chunks = self.chunks.range(token / CHUNK..);
        let all = chunks.flat_map(|(&number, chunk)| {
            let tokens = number * CHUNK..;
            tokens.zip(chunk.iter()).filter_map(|(token, stored)| Some((token, stored.as_ref()?)))
        });
        all.skip_while(move |&(stored, _)| stored < token)
    }
}

const fn place(token: u64) -> usize {
    (token % CHUNK) as usize
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::TokenMap;

    proptest! {
        #[test]
        fn token_map_matches_a_btree_map(
            steps in prop::collection::vec((0..3_u8, 0..60_u64), 0..300),
        ) {
            let (mut map, mut model) = (TokenMap::default(), BTreeMap::new());
            for (step, (what, token)) in steps.into_iter().enumerate() {
                match what {
                    0 => {
                        map.insert(token, step);
                        model.insert(token, step);
                    }
                    1 => prop_assert_eq!(map.take(token), model.remove(&token)),
                    _ => prop_assert_eq!(map.get(token), model.get(&token)),
                }
                prop_assert_eq!((map.len(), map.get(token)), (model.len(), model.get(&token)));
                let stored: Vec<_> = map.range_from(token).collect();
                let expected: Vec<_> = model.range(token..).map(|(&at, stored)| (at, stored)).collect();
                prop_assert_eq!(stored, expected);
            }
            prop_assert!(map.chunks.values().all(|chunk| chunk.iter().any(Option::is_some)));
        }
    }
}
