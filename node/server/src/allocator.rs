//! The global allocator: jemalloc with size classes spaced eight bytes apart.
//!
//! Each keyspace entry is one small allocation, so an 8-byte quantum saves memory
//! (`JEMALLOC_SYS_WITH_LG_QUANTUM` in `.cargo/config.toml`). With that quantum jemalloc guarantees
//! only 8-byte alignment unless the caller requests more, but `tikv_jemallocator` assumes 16 and
//! does not request it. Hash tables use aligned 16-byte loads and would fault.
//!
//! Blocks of a size class are laid out contiguously from the start of a page, so a class whose size
//! is a multiple of 16 yields 16-byte-aligned blocks. All classes above 64 bytes qualify. This
//! wrapper therefore obtains 16-byte alignment by rounding the size up. That is faster than an
//! explicit alignment request, which matters because Lua needs this alignment for every allocation.

#![expect(unsafe_code, reason = "GlobalAlloc is an unsafe trait")]

pub mod check;

use std::alloc::{GlobalAlloc, Layout};
use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::{Resource, getrlimit};
use tikv_jemallocator::Jemalloc;

/// Options that jemalloc reads from this symbol at startup. They enlarge the thread cache, because
/// eviction at `maxmemory` frees as many entries at once as a batch of commands allocates.
///
/// By default, free memory is returned to the system as soon as 8 MiB of it are contiguous. Every
/// request with values of a few megabytes would then fault in its buffers again.
#[unsafe(export_name = "_rjem_malloc_conf")]
static MALLOC_CONF: &[u8; 81] =
    b"lg_tcache_nslots_mul:4,tcache_nslots_small_max:4000,oversize_threshold:134217728\0";

/// The alignment, in bytes, that is obtained by rounding the size up.
const ALIGN_BY_ROUNDING: usize = 16;

/// Keeps glibc's `malloc`, which only glibc itself uses here, to one arena. Otherwise it reserves
/// 64 MiB of address space for each thread, which exhausts a small `ulimit -v` before any key is
/// stored.
pub fn limit_libc_arenas() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call only sets a parameter, and the caller has not started any thread yet.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Re-executes the process with jemalloc's `retain` option off if `ulimit -v` or `ulimit -d` is set.
///
/// By default jemalloc never unmaps freed memory, and cannot always reuse it for a larger block. A
/// growing value would then exhaust the limit while most of the mapped memory is unused. The option
/// is read before `main` starts.
pub fn release_address_space_if_limited() {
    const VARIABLE: &str = "_RJEM_MALLOC_CONF";
    let is_limited = |resource| getrlimit(resource).current.is_some();
    if (is_limited(Resource::As) || is_limited(Resource::Data))
        && env::var_os(VARIABLE).is_none()
        && let Ok(program) = env::current_exe()
    {
        let mut arguments = env::args_os();
        let name = arguments.next().unwrap_or_default();
        // This is the default threshold, above which freed memory is unmapped at once.
        let options = "retain:false,oversize_threshold:8388608";
        // If this fails, the node runs with the default.
        let _ = Command::new(program).arg0(name).args(arguments).env(VARIABLE, options).exec();
    }
}

/// Wraps jemalloc so that it honors 16-byte alignment despite its 8-byte quantum.
pub struct Allocator;

/// Replaces a request for 16-byte alignment with a size that implies it. The result depends only on
/// `layout`, so a block is freed with the layout it was allocated with.
#[inline]
fn adjusted_layout(layout: Layout) -> Layout {
    if layout.align() != ALIGN_BY_ROUNDING {
        return layout;
    }
    let size = adjusted_size(layout, layout.size());
    // Rounding fails only for sizes that are too large to allocate anyway.
    Layout::from_size_align(size, align_of::<u64>()).unwrap_or(layout)
}

/// Returns the size to request for a block of `size` bytes with the alignment of `layout`.
#[inline]
fn adjusted_size(layout: Layout, size: usize) -> usize {
    if layout.align() == ALIGN_BY_ROUNDING {
        size.next_multiple_of(ALIGN_BY_ROUNDING)
    } else {
        size
    }
}

// SAFETY: every call is forwarded to jemalloc, either unchanged or with a rounded-up size that
// implies the requested alignment. Allocation, reallocation and deallocation of a block apply the
// same adjustment.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        check::on_allocation(layout.size());
        // SAFETY: the caller's guarantees also hold for the adjusted layout.
        unsafe { Jemalloc.alloc(adjusted_layout(layout)) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        check::on_allocation(layout.size());
        // SAFETY: as in `alloc`.
        unsafe { Jemalloc.alloc_zeroed(adjusted_layout(layout)) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block was allocated with `adjusted_layout(layout)`.
        unsafe { Jemalloc.dealloc(block, adjusted_layout(layout)) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        check::on_allocation(size.saturating_sub(layout.size()));
        // SAFETY: the block was allocated with `adjusted_layout(layout)`.
        unsafe { Jemalloc.realloc(block, adjusted_layout(layout), adjusted_size(layout, size)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Allocates several blocks, because the first block of a page is always aligned.
    fn allocate_blocks(layout: Layout) -> [*mut u8; 8] {
        // SAFETY: the size is not zero.
        [(); 8].map(|()| unsafe { Allocator.alloc_zeroed(layout) })
    }

    #[test]
    fn blocks_are_aligned_and_survive_realloc() {
        for (align, size) in
            [1, 8, 16, 32, 4096].into_iter().flat_map(|a| (1..5000).map(move |s| (a, s)))
        {
            let layout = Layout::from_size_align(size, align).expect("the layout is valid");
            let larger = Layout::from_size_align(size + 24, align).expect("the layout is valid");
            for block in allocate_blocks(layout) {
                // SAFETY: `block` has `size` bytes, and is released with the
                // layout that it was last given.
                unsafe {
                    assert!(
                        !block.is_null() && block.addr() % align == 0,
                        "size={size} align={align}"
                    );
                    block.add(size - 1).write(7);
                    let grown = Allocator.realloc(block, layout, larger.size());
                    assert!(
                        !grown.is_null() && grown.addr() % align == 0,
                        "size={size} align={align}"
                    );
                    assert_eq!(grown.add(size - 1).read(), 7);
                    Allocator.dealloc(grown, larger);
                }
            }
        }
    }

    /// With padding, each would start at a random offset of its first page.
    #[test]
    fn large_blocks_have_no_padding() {
        let layout = Layout::from_size_align(16 << 10, 8).unwrap();
        // SAFETY: the size is not zero, and each block is freed once, with its layout.
        unsafe {
            for block in [(); 16].map(|()| Allocator.alloc(layout)) {
                assert_eq!(block.addr() % 4096, 0);
                Allocator.dealloc(block, layout);
            }
        }
    }
}
