//! A chunked FIFO queue whose elements have consecutive numbers. A `VecDeque` would copy tens of
//! megabytes in one step when it doubles.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

const CHUNK: usize = 2_048;

/// A queue whose elements are numbered from `first`, without gaps.
#[derive(Debug)]
pub(crate) struct Fifo<T> {
    chunks: VecDeque<Vec<T>>,
    first: u64,
    /// How many elements were popped from the oldest chunk.
    taken: usize,
    len: usize,
}

impl<T: Copy> Fifo<T> {
    pub(crate) const fn starting_at(first: u64) -> Self {
        Self { chunks: VecDeque::new(), first, taken: 0, len: 0 }
    }

    pub(crate) const fn first(&self) -> u64 {
        self.first
    }

    /// The number that the next element gets.
    pub(crate) const fn end(&self) -> u64 {
        self.first + self.len as u64
    }

    pub(crate) fn push(&mut self, element: T) {
        match self.chunks.back_mut() {
            Some(chunk) if chunk.len() < CHUNK => chunk.push(element),
            Some(_) | None => {
                let mut chunk = Vec::with_capacity(CHUNK);
                chunk.push(element);
                self.chunks.push_back(chunk);
            }
        }
        self.len += 1;
    }

    pub(crate) fn pop(&mut self) -> Option<T> {
        let chunk = self.chunks.front()?;
        let element = *chunk.get(self.taken)?;
        self.taken += 1;
        if self.taken == chunk.len() {
            // Only the last chunk can be short, and it is removed too once it is empty.
            self.chunks.pop_front();
            self.taken = 0;
        }
        self.first += 1;
        self.len -= 1;
        Some(element)
    }

    pub(crate) fn get(&self, number: u64) -> Option<T> {
        let offset = usize::try_from(number.checked_sub(self.first)?).ok()?;
        if offset >= self.len {
            return None;
        }
        let index = self.taken + offset;
        self.chunks.get(index / CHUNK)?.get(index % CHUNK).copied()
    }

    /// Replaces an element. Returns false if the number is out of range.
    pub(crate) fn set(&mut self, number: u64, element: T) -> bool {
        let Some(offset) = number.checked_sub(self.first).and_then(|n| usize::try_from(n).ok())
        else {
            return false;
        };
        if offset >= self.len {
            return false;
        }
        let index = self.taken + offset;
        match self.chunks.get_mut(index / CHUNK).and_then(|chunk| chunk.get_mut(index % CHUNK)) {
            Some(stored) => {
                *stored = element;
                true
            }
            None => false,
        }
    }
}
