/* Adds one exception to the API checks of Lua 5.1.
 *
 * Lua's own `pcall` and `xpcall` push their status without reserving a slot, so they fail the check
 * when the called function returns more values than their frame had room for. The slot is one of
 * the EXTRA_STACK slots that every stack has. AddressSanitizer still checks the write.
 */
#include_next <assert.h>

#ifdef lapi_c
#undef assert
#define assert(condition)                                                                     \
    ((condition) || (!__builtin_strcmp(__func__, "lua_pushboolean") && L->top == L->ci->top) \
         ? (void)0                                                                            \
         : __assert_fail(#condition, __FILE__, __LINE__, __func__))
#endif
