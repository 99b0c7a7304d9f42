/* See sandbox.h. The functions for the host are documented in src/vm.rs. */
#define LUA_CORE

#include "lua.h"

#include <stdint.h>

#include "ldo.h"
#include "lgc.h"
#include "lmem.h"
#include "lstate.h"
#include "lstring.h"

/* A collection starts when the heap has doubled and grown by this many more bytes. */
#define MINGARBAGE (512 * 1024)
/* A larger concatenation buffer is freed by a collection, so that it does not count as live. */
#define MAXKEPTBUFFER (64 * 1024)
/* Strings up to this length have the same hash as in Redis, and so the same order in `pairs`. */
#define MAXCOMPATHASH 256

/* Interruption. */

void luaE_initlimits(Limits *limits) {
  *limits = (Limits){.maxlive = SIZE_MAX, .ceiling = SIZE_MAX};
}

/* Ends the countdown, so that the next check takes the slow path. */
static void stopcountdown(Limits *limits) {
  limits->steps += limits->granted - limits->countdown;
  limits->granted = limits->countdown = 0;
}

static int needscollection(global_State *g) {
  return g->totalbytes >= g->GCthreshold || g->limits.live > g->limits.maxlive;
}

static void report(Limits *limits) {
  size_t steps = limits->steps;
  limits->steps = 0;
  if (limits->tick != NULL && limits->tick(limits->ud, steps)) limits->aborted = 1;
}

void luaE_tick(lua_State *L) {
  Limits *limits = &G(L)->limits;
  stopcountdown(limits);
  if (limits->steps >= TICKSTEPS) report(limits);
  /* The countdown stays at zero while there is work that only a stronger check can do. */
  if (!limits->aborted && !needscollection(G(L)))
    limits->granted = limits->countdown = TICKSTEPS - limits->steps;
}

void luaE_checkabort(lua_State *L) {
  Limits *limits = &G(L)->limits;
  luaE_tick(L);
  if (!limits->aborted) return;
  if (!limits->abortraised) limits->onabort(limits->ud, L);
  limits->abortraised = 1;
  luaD_throw(L, LUA_ERRMEM);
}

void luaE_interrupt(lua_State *L) {
  Limits *limits = &G(L)->limits;
  luaE_checkabort(L);
  if (!needscollection(G(L))) return;
  luaC_collect(L);
  if (limits->live > limits->maxlive) luaE_outofmemory(L);
}

LUA_API void lua_settick(lua_State *L, lua_Tick tick, lua_OnAbort onabort, void *ud) {
  Limits *limits = &G(L)->limits;
  limits->tick = tick;
  limits->onabort = onabort;
  limits->ud = ud;
}

LUA_API int lua_charge(lua_State *L, size_t steps) {
  luaE_charge(L, steps);
  return G(L)->limits.aborted;
}

LUA_API void lua_ticknow(lua_State *L, size_t steps) {
  Limits *limits = &G(L)->limits;
  stopcountdown(limits);
  limits->steps += steps;
  report(limits);
  luaE_checkabort(L);
}

LUA_API size_t lua_resetsteps(lua_State *L) {
  Limits *limits = &G(L)->limits;
  size_t steps;
  stopcountdown(limits);
  steps = limits->steps;
  limits->steps = limits->aborted = limits->abortraised = 0;
  limits->granted = limits->countdown = TICKSTEPS;
  return steps;
}

/* Memory. */

static void setthreshold(global_State *g) {
  Limits *limits = &g->limits;
  size_t doubled = 2 * limits->live + MINGARBAGE;
  size_t latest = limits->live + limits->slack;
  if (latest < limits->maxlive) latest = limits->maxlive;
  g->GCthreshold = doubled < latest ? doubled : latest;
}

void luaC_finishcycle(lua_State *L) {
  global_State *g = G(L);
  if (luaZ_sizebuffer(&g->buff) > MAXKEPTBUFFER) luaZ_freebuffer(L, &g->buff);
  g->limits.live = g->totalbytes;
  setthreshold(g);
  if (g->limits.live > g->limits.maxlive) stopcountdown(&g->limits);
}

void luaC_collect(lua_State *L) {
  /* A memory error can leave a cycle unfinished. */
  if (G(L)->gcstate != GCSpause) luaC_step(L);
  luaC_step(L);
}

void luaE_outofmemory(lua_State *L) {
  /* If the script catches the error, collect before its next instruction. */
  G(L)->GCthreshold = 0;
  stopcountdown(&G(L)->limits);
  luaD_throw(L, LUA_ERRMEM);
}

LUA_API void lua_outofmemory(lua_State *L) { luaE_outofmemory(L); }

LUA_API size_t lua_limitmemory(lua_State *L, size_t bytes) {
  global_State *g = G(L);
  Limits *limits = &g->limits;
  limits->slack = bytes / 8;
  limits->maxlive = bytes == 0 ? SIZE_MAX : g->totalbytes + bytes;
  /* The heap reaches `maxlive + slack` between collections, and `bytes` more must fit then. */
  limits->ceiling = bytes == 0 ? SIZE_MAX : limits->maxlive + limits->slack + bytes;
  if (limits->live > g->totalbytes) limits->live = g->totalbytes;
  setthreshold(g);
  return limits->ceiling;
}

/* Tables and strings. */

LUA_API int lua_setreadonly(lua_State *L, int index, int readonly) {
  Table *table = (Table *)lua_topointer(L, index);
  int previous = table->readonly;
  table->readonly = cast_byte(readonly);
  return previous;
}

/* Lua hashes at most 32 bytes of a string, so values that differ only in an ID collide. */
unsigned int luaS_hash(const char *bytes, size_t len) {
  unsigned int hash = cast(unsigned int, len);
  if (len > MAXCOMPATHASH) {
    uint64_t state = len, word;
    for (; len >= sizeof word; bytes += sizeof word, len -= sizeof word) {
      memcpy(&word, bytes, sizeof word);
      state = (state ^ (state >> 32) ^ word) * UINT64_C(0x9e3779b97f4a7c15);
    }
    hash = cast(unsigned int, ((state ^ (state >> 32)) * UINT64_C(0x9e3779b97f4a7c15)) >> 32);
  }
  while (len > 0) hash ^= (hash << 5) + (hash >> 2) + cast(unsigned char, bytes[--len]);
  return hash;
}

/* `string.rep`. Lua's version keeps the pieces alive next to the result, and never ends early for
 * an empty string or a result that is too large. */
void lua_pushrepeated(lua_State *L, const char *unit, size_t len, int count) {
  size_t total = count > 0 ? len * (size_t)count : 0;
  size_t filled;
  char *buffer;
  if (total == 0) {
    lua_pushliteral(L, "");
    return;
  }
  luaC_checkGC(L);
  luaC_reserve(L, 2 * total); /* for the buffer and the result */
  buffer = luaZ_openspace(L, &G(L)->buff, total);
  memcpy(buffer, unit, len);
  for (filled = len; filled < total; filled *= 2)
    memcpy(buffer + filled, buffer, filled < total - filled ? filled : total - filled);
  setsvalue2s(L, L->top, luaS_newlstr(L, buffer, total));
  incr_top(L);
}
