//! Values that have a name and a stable number, such as the groups of a stream or the consumers of a group.

use std::ops::ControlFlow;

use super::super::graveyard::bury_parts;
use super::super::sorted::{At, Sorted};
use crate::Defrag;
use crate::fitting::array_bytes;
use crate::size_class::class_bytes;

/// A value that knows how many bytes it has from the allocator.
pub trait HeapBytes: Default + 'static {
    /// Those bytes.
    fn heap_bytes(&self) -> usize;
}

/// Values by name. Each also has a number, which stays the same until the value is removed. Numbers differ between copies
/// of a stream.
#[derive(Default)]
pub struct Named<T: HeapBytes> {
    slots: Vec<Option<Box<Slot<T>>>>,
    free: Vec<u32>,
    by_name: Sorted<u32>,
    slot_bytes: usize,
}

struct Slot<T> {
    name: Box<[u8]>,
    value: T,
}

impl<T: HeapBytes> Slot<T> {
    fn heap_bytes(&self) -> usize {
        let name = if self.name.is_empty() { 0 } else { class_bytes(self.name.len()) };
        class_bytes(size_of::<Self>()) + name + self.value.heap_bytes()
    }
}

impl<T: HeapBytes> Named<T> {
    /// The number of values.
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value of that name.
    pub fn get(&self, name: &[u8]) -> Option<&T> {
        self.number_of(name).map(|number| &self.slot(number).value)
    }

    /// Names and values in the order of the names.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &T)> {
        self.by_name
            .iter_from(At::START)
            .map(|number| self.slot(*number))
            .map(|slot| (&*slot.name, &slot.value))
    }

    /// The name and value of that number.
    pub fn at(&self, number: u32) -> Option<(&[u8], &T)> {
        self.slots.get(number as usize)?.as_ref().map(|slot| (&*slot.name, &slot.value))
    }

    /// The first number in use from `from` on, with its name and value.
    pub fn next_from(&self, from: u32) -> Option<(u32, &[u8], &T)> {
        (from..self.slots.len() as u32)
            .find_map(|number| self.at(number).map(|(name, value)| (number, name, value)))
    }

    pub(super) fn heap_bytes(&self) -> usize {
        array_bytes(&self.slots) + array_bytes(&self.free) + self.by_name.heap_bytes() + self.slot_bytes
    }

    pub(super) fn number_of(&self, name: &[u8]) -> Option<u32> {
        self.by_name.get(self.seek(name)).copied().filter(|number| *self.slot(*number).name == *name)
    }

    /// The number of a name, which gets a default value if it is new.
    pub(super) fn make(&mut self, name: &[u8]) -> u32 {
        if let Some(number) = self.number_of(name) {
            return number;
        }
        let at = self.seek(name);
        let number = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("so many names do not fit memory")
        });
        let slot = Box::new(Slot { name: name.into(), value: T::default() });
        self.slot_bytes += slot.heap_bytes();
        self.slots[number as usize] = Some(slot);
        self.by_name.insert(at, number);
        number
    }

    /// Changes the value of a number that is in use.
    pub(super) fn change<R>(&mut self, number: u32, change: impl FnOnce(&mut T) -> R) -> R {
        let value = &mut self.slots[number as usize].as_mut().expect("the number is in use").value;
        self.slot_bytes -= value.heap_bytes();
        let result = change(value);
        self.slot_bytes += value.heap_bytes();
        result
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<T> {
        self.number_of(name).map(|number| self.remove_at(number))
    }

    /// Removes the value of a number that is in use.
    pub(super) fn remove_at(&mut self, number: u32) -> T {
        self.by_name.remove(self.seek(&self.slot(number).name));
        let slot = self.slots[number as usize].take().expect("the number is in use");
        self.slot_bytes -= slot.heap_bytes();
        self.free.push(number);
        if self.is_empty() {
            self.slots = Vec::new();
            self.free = Vec::new();
        }
        slot.value
    }

    fn seek(&self, name: &[u8]) -> At {
        self.by_name.seek(|number| *self.slot(*number).name < *name)
    }

    fn slot(&self, number: u32) -> &Slot<T> {
        self.slots[number as usize].as_ref().expect("the number is in use")
    }

    pub(super) fn defrag(
        &mut self,
        step: &mut Defrag<'_>,
        visit: fn(&mut T, &mut Defrag<'_>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        step.vec(&mut self.slots);
        step.vec(&mut self.free);
        step.each(self.slots.len() + 1, |step, at| match self.slots.get_mut(at) {
            Some(Some(slot)) => {
                step.boxed(slot);
                step.slice(&mut slot.name);
                visit(&mut slot.value, step)
            }
            Some(None) => ControlFlow::Continue(()),
            None => self.by_name.defrag(step, |_, _| {}),
        })
    }
}

impl<T: HeapBytes> Drop for Named<T> {
    fn drop(&mut self) {
        bury_parts(std::mem::take(&mut self.slots).into(), 4);
    }
}
