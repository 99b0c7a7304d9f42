/* Additions to Lua 5.1.5 for running untrusted scripts. sandbox.patch calls them from Lua's
 * sources, and src/vm.rs calls them from the host.
 *
 * Interruption. Work is counted in steps, each comparable to one VM instruction. All coroutines of
 * a state share one counter, and the host's `tick` callback runs once per TICKSTEPS steps. The
 * callback may suspend the native stack, which is safe anywhere, and may abort the script. An abort
 * is raised like a memory error, so no error handler runs. It is raised again before every later
 * instruction, so `pcall` cannot suppress it. There are three kinds of check:
 *
 *   luaE_charge     may tick                             anywhere
 *   luaE_poll       may also raise the abort             where Lua could raise an error
 *   luaE_interrupt  may also collect garbage             between two instructions
 *
 * Memory. Lua 5.1 cannot collect garbage when an allocation fails. The limit is therefore checked
 * against the memory that is live after a collection, and collections start early enough that
 * garbage never causes a failure. The host's allocator enforces a higher ceiling on the total.
 * Collections are not incremental, because an incremental one falls behind a script that allocates
 * large strings. They tick instead.
 *
 * Read-only tables, the string hash and the removal of the bytecode loader behave as in Redis.
 */
#ifndef sandbox_h
#define sandbox_h

#include <string.h>

#include "lobject.h"

#define TICKSTEPS 1000
/* Steps for copying or comparing bytes in bulk, and for examining them one by one. */
#define COPYSTEPS(bytes) ((bytes) / 64)
#define SCANSTEPS(bytes) ((bytes) / 8)

/* Recursion limit of the pattern matcher, which bounds its C stack. */
#define MAXMATCHDEPTH 2000
/* Longer chunk names are truncated, because every error message scans the name. */
#define MAXCHUNKNAME 4096
/* A longer `__mode` is ignored, because a collection scans it once per table. */
#define MAXWEAKMODE 64

/* Receives the steps since the last call. Returns nonzero to abort the script. */
typedef int (*lua_Tick)(void *ud, size_t steps);
/* Called before an abort is first raised, while the call stack of `L` can be inspected. */
typedef void (*lua_OnAbort)(void *ud, lua_State *L);

typedef struct Limits {
  ptrdiff_t countdown; /* steps until the next call of luaE_tick */
  ptrdiff_t granted;   /* initial value of `countdown` */
  size_t steps;        /* steps not yet reported, excluding the current countdown */
  lua_Tick tick;
  lua_OnAbort onabort;
  void *ud;
  size_t live;    /* bytes in use after the last collection */
  size_t maxlive; /* limit of `live` */
  size_t slack;   /* bytes that may be allocated between collections near the limit */
  size_t ceiling; /* limit of the total, including garbage */
  lu_byte aborted;
  lu_byte abortraised;
} Limits;

#define luaE_isdue(L, n) __builtin_expect((G(L)->limits.countdown -= (ptrdiff_t)(n)) < 0, 0)
#define luaE_charge(L, n) (luaE_isdue(L, n) ? luaE_tick(L) : (void)0)
#define luaE_poll(L, n) (luaE_isdue(L, n) ? luaE_checkabort(L) : (void)0)

/* Collects garbage if allocating `bytes` would fail otherwise. This may move the stack. */
#define luaC_reserve(L, bytes) \
  (G(L)->totalbytes + (bytes) > G(L)->limits.ceiling ? luaC_collect(L) : (void)0)

#define luaH_checkwritable(L, t) \
  ((t)->readonly ? luaG_runerror(L, "Attempt to modify a readonly table") : (void)0)

LUAI_FUNC void luaE_initlimits(Limits *limits);
LUAI_FUNC void luaE_tick(lua_State *L);
LUAI_FUNC void luaE_checkabort(lua_State *L);
LUAI_FUNC void luaE_interrupt(lua_State *L);
LUAI_FUNC void luaE_outofmemory(lua_State *L);
LUAI_FUNC void luaC_collect(lua_State *L);
LUAI_FUNC void luaC_finishcycle(lua_State *L);
LUAI_FUNC unsigned int luaS_hash(const char *bytes, size_t len);
LUAI_FUNC void lua_pushrepeated(lua_State *L, const char *unit, size_t len, int count);

#endif
