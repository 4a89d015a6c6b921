//! [`CachingAllocator`]: the system's allocator, with a cache of small blocks for the thread of the
//! event loop.
//!
//! The loop handles requests in batches: it allocates for hundreds of them, and then frees
//! everything. glibc caches only seven blocks of each size, so most of these calls would take its
//! slow path.
//!
//! Invariants:
//! - Every block comes from the system's allocator, and a small one has the full size of its class.
//!   Any thread can therefore free it.
//! - The cache holds at most [`CLASS_BLOCKS`] or [`CLASS_BYTES`] of each class, whichever is
//!   more. That is 11 MiB in total.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ptr;

/// The distance between two sizes, and the alignment of all small blocks.
const STEP: usize = 16;
const FINE_CLASSES: usize = 64;
/// From 1 KiB to 8 KiB, the sizes are this many steps apart.
const COARSE_STEPS: usize = 16;
const CLASSES: usize = FINE_CLASSES + 28;
const CLASS_BLOCKS: usize = 64;
const CLASS_BYTES: usize = 32 << 10;

/// The system's allocator, with a cache of small free blocks for the event loop.
#[derive(Clone, Copy, Debug)]
pub struct CachingAllocator;

/// The free blocks of one size. Each begins with a pointer to the next one.
struct FreeList {
    first: Cell<*mut u8>,
    /// How many more blocks it may take.
    vacancies: Cell<usize>,
}

thread_local! {
    // It has no destructor, so it can be used at any time without an allocation.
    static LISTS: [FreeList; CLASSES] = const {
        [const { FreeList { first: Cell::new(ptr::null_mut()), vacancies: Cell::new(0) } }; CLASSES]
    };
}

impl CachingAllocator {
    /// Gives the calling thread a cache. Its blocks are never released, so call this once, in a
    /// thread that ends with the process.
    pub fn cache_in_this_thread() {
        LISTS.with(|lists| {
            for (class, list) in lists.iter().enumerate() {
                list.vacancies.set(CLASS_BLOCKS.max(CLASS_BYTES / class_layout(class).size()));
            }
        });
    }
}

/// Makes glibc return freed blocks of 1 MiB or more to the system. By default it raises this
/// threshold up to 32 MiB, and then keeps such blocks in each thread's arena, where no limit of the
/// node counts them. `MALLOC_MMAP_THRESHOLD_` and `MALLOC_TRIM_THRESHOLD_` in the environment take
/// precedence.
pub fn release_large_blocks() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        set_default("MALLOC_MMAP_THRESHOLD_", libc::M_MMAP_THRESHOLD, 1 << 20);
        // With the default of 128 KiB, the heap would shrink and grow with every batch of requests.
        set_default("MALLOC_TRIM_THRESHOLD_", libc::M_TRIM_THRESHOLD, 4 << 20);
    }
}

/// Makes glibc keep less free memory, at some cost in speed: all threads share one arena, and
/// freed blocks of 128 KiB or more return to the system. Call it before any thread starts.
pub fn keep_heap_small() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        set_default("MALLOC_MMAP_THRESHOLD_", libc::M_MMAP_THRESHOLD, 128 << 10);
        set_default("MALLOC_ARENA_MAX", libc::M_ARENA_MAX, 1);
    }
}

/// Returns the free pages inside glibc's heap to the system. This takes longer on a larger heap.
pub fn trim_heap() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: the call has no preconditions.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Sets a parameter of glibc's allocator, unless the environment has its `variable`.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn set_default(variable: &str, parameter: libc::c_int, value: libc::c_int) {
    if std::env::var_os(variable).is_none() {
        // SAFETY: the call has no preconditions. If it fails, the default stays.
        unsafe { libc::mallopt(parameter, value) };
    }
}

/// glibc adds 8 bytes to a block and rounds up to 16, so these sizes waste nothing.
const fn class_layout(class: usize) -> Layout {
    let steps = class + class.saturating_sub(FINE_CLASSES - 1) * (COARSE_STEPS - 1);
    // SAFETY: the alignment is a power of two, and the size is small.
    unsafe { Layout::from_size_align_unchecked(steps * STEP + 24, STEP) }
}

/// The smallest class whose blocks fit; `None` for a large block.
const fn class_of(layout: Layout) -> Option<usize> {
    let class = match layout.size().saturating_sub(9) / STEP {
        steps @ ..FINE_CLASSES => steps,
        steps => FINE_CLASSES + (steps - FINE_CLASSES) / COARSE_STEPS,
    };
    if class < CLASSES && layout.align() <= STEP { Some(class) } else { None }
}

// SAFETY: the system always gets the layout with which it has allocated a block: that of its class,
// or the caller's. A block is either in use or in one list, and a list belongs to one thread.
unsafe impl GlobalAlloc for CachingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's layout is valid.
        let Some(class) = class_of(layout) else { return unsafe { System.alloc(layout) } };
        LISTS.with(|lists| {
            let FreeList { first, vacancies } = &lists[class];
            let block = first.get();
            if block.is_null() {
                // SAFETY: no class has the size 0.
                return unsafe { System.alloc(class_layout(class)) };
            }
            // SAFETY: `dealloc` has written this pointer.
            first.set(unsafe { block.cast::<*mut u8>().read() });
            vacancies.set(vacancies.get() + 1);
            block
        })
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the system has allocated a large block with this layout.
        let Some(class) = class_of(layout) else { return unsafe { System.dealloc(block, layout) } };
        LISTS.with(|lists| {
            let FreeList { first, vacancies } = &lists[class];
            if vacancies.get() == 0 {
                // SAFETY: the system has allocated a small block with the layout of its class.
                return unsafe { System.dealloc(block, class_layout(class)) };
            }
            // SAFETY: the block is unused, and it is aligned and large enough for a pointer.
            unsafe { block.cast::<*mut u8>().write(first.replace(block)) };
            vacancies.set(vacancies.get() - 1);
        });
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both layouts are valid.
        unsafe { System.alloc_zeroed(class_of(layout).map_or(layout, class_layout)) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size is valid with this alignment.
        let wanted = unsafe { Layout::from_size_align_unchecked(size, layout.align()) };
        match (class_of(layout), class_of(wanted)) {
            // SAFETY: the system has allocated a large block with this layout.
            (None, None) => unsafe { System.realloc(block, layout, size) },
            (old, new) if old == new => block,
            // SAFETY: the blocks are distinct, and both have the bytes that are copied.
            _ => unsafe {
                let moved = self.alloc(wanted);
                if !moved.is_null() {
                    ptr::copy_nonoverlapping(block, moved, layout.size().min(size));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(size: usize) -> Layout {
        Layout::from_size_align(size, 8).unwrap()
    }

    #[test]
    fn each_size_gets_the_smallest_class_that_fits() {
        for size in 1..10_000 {
            let fitting = (0..CLASSES).find(|class| class_layout(*class).size() >= size);
            assert_eq!(class_of(layout(size)), fitting, "{size}");
        }
        assert_eq!(class_of(Layout::from_size_align(32, 32).unwrap()), None);
    }

    #[test]
    fn blocks_keep_their_bytes_and_the_cache_is_bounded() {
        CachingAllocator::cache_in_this_thread();
        let allocator = CachingAllocator;
        // SAFETY: each block is used within its size, and is freed once with its layout.
        unsafe {
            let mut block = allocator.alloc_zeroed(layout(8));
            block.write(7);
            for [old, new] in
                [[8, 20], [20, 900], [900, 5_000], [5_000, 9_000], [9_000, 20_000], [20_000, 1_000]]
            {
                block = allocator.realloc(block, layout(old), new);
                assert_eq!(block.cast::<[u8; 2]>().read(), [7, 0], "from {old} to {new}");
            }
            let mut blocks = vec![block];
            blocks.extend((0..99).map(|_| allocator.alloc(layout(1_000))));
            blocks.iter().for_each(|block| allocator.dealloc(*block, layout(1_000)));
            let cached = blocks[..CLASS_BLOCKS].iter().rev();
            assert!(cached.into_iter().all(|block| allocator.alloc(layout(990)) == *block));
            let class = class_of(layout(1_000)).unwrap();
            assert!(LISTS.with(|lists| lists[class].first.get().is_null()));
        }
    }
}
