//! Requests from published Redis and Valkey advisories. `SECURITY.md` records the status of each.

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, text};
use quoris_tests::node::Node;

/// An advisory, a request with `|` between its arguments, and part of the expected reply.
const CASES: &[(&str, &str, &str)] = &[
    ("CVE-2025-46818", "EVAL|getmetatable('').__index = nil|0", "readonly table"),
    ("CVE-2025-46818", "EVAL|return setfenv|0", "nonexistent global"),
    ("CVE-2025-46818", "EVAL|return newproxy|0", "nonexistent global"),
    ("CVE-2022-24736", "EVAL|redis = nil|0", "readonly table"),
    ("CVE-2022-0543", "EVAL|return package|0", "nonexistent global"),
    ("CVE-2015-4335", r"EVAL|return select(2, loadstring('\27Lua'))|0", "unexpected symbol"),
    ("CVE-2025-67733", r"EVAL|return redis.error_reply('ERR a\r\n+OK')|0", "a  +OK"),
    ("CVE-2025-67733", r"EVAL|error('a\r\n+OK')|0", "a  +OK"),
    ("CVE-2024-31449", "EVAL|return bit.tohex(65535, -2147483648)|0", "0000FFFF"),
    ("CVE-2020-14147", "EVAL|return struct.pack('>I2147483648', 10)|0", "size overflow"),
    ("CVE-2018-11219", "EVAL|return struct.unpack('f', 'abcd', -4)|0", "must be 1 or greater"),
    (
        "CVE-2025-49844",
        // If the collector freed the chunk name, the new strings would take its place.
        "EVAL|local strings = {} \
         return select(2, load(function() \
             collectgarbage('collect') \
             for i = 1, 1000 do strings[i] = tostring(1000000 + i) end \
             return ') ' end))|0",
        "(load):1: unexpected symbol",
    ),
    ("CVE-2021-32672", "SCRIPT|DEBUG|YES", "debugger is not supported"),
    ("CVE-2022-35977", "SETRANGE|string|9223372036854775807|x", "maximum allowed size"),
    ("CVE-2021-32761", "BITFIELD|string|SET|i64|#144115188075855872|1", "out of range"),
    ("CVE-2023-25155", "SRANDMEMBER|set|-9223372036854775808", "out of range"),
    ("CVE-2023-22458", "HRANDFIELD|hash|-9223372036854775807|WITHVALUES", "out of range"),
    ("CVE-2023-28856", "HINCRBYFLOAT|hash|new|inf", "NaN or Infinity"),
    ("CVE-2023-28425", "MSETNX|twice|1|twice|2", "Integer(1)"),
    ("CVE-2022-35951", "XAUTOCLAIM|stream|group|c|0|0|COUNT|8000000000000000000", "COUNT must"),
    ("CVE-2025-62507", "XACKDEL|stream|group|IDS|9|1|2|3|4|5|6|7|8|9", "Integer(-1)"),
    ("CVE-2018-12453", "XGROUP|SETID|set|group|$", "WRONGTYPE"),
    ("CVE-2023-36824", "COMMAND|GETKEYS|ZUNIONSTORE|d|2147483647|a", "Invalid arguments"),
    ("CVE-2022-36021", "KEYS|a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*a*b", "[]"),
    ("CVE-2024-31227", "ACL|SETUSER|user|%", "Syntax error"),
    ("CVE-2024-51741", "ACL|SETUSER|user|(%~a)", "Syntax error"),
    ("CVE-2023-41053", "ACL|SETUSER|limited|on|nopass|+@all|~set", "OK"),
    ("CVE-2023-41053", "AUTH|limited|any", "OK"),
    ("CVE-2023-41053", "SORT_RO|set|ALPHA|GET|secret*", "denied"),
];

#[test]
fn requests_from_advisories_get_ordinary_replies() {
    let node = Node::start(&[]);
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    let mut call = |request: &str| match conn
        .call(&request.split('|').collect::<Vec<_>>())
        .expect("the node replies")
    {
        reply @ (Reply::Integer(_) | Reply::Array(_)) => format!("{reply:?}"),
        reply => text(&reply),
    };
    for setup in ["SADD|set|a", "HSET|hash|a|1", "XGROUP|CREATE|stream|group|0|MKSTREAM"] {
        call(setup);
    }
    call(&format!("SET|{}|1", "a".repeat(100)));
    let oversized = format!("EVAL|return [{}[|0", "=".repeat(64 << 20));
    assert!(call(&oversized).contains("the source is longer than"), "CVE-2025-46819");
    for (advisory, request, expected) in CASES {
        let reply = call(request);
        assert!(reply.contains(expected), "{advisory}: {request}: {reply}");
    }
}
