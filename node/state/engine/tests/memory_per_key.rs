//! The bytes that a collection takes together with its key, without the key's share of its table.

use crate::support::allocator::measure;
use crate::support::session::Session;

/// Returns a request that stores distinct elements of these lengths. The key has 16 bytes, the
/// fields of a hash have 8, and the scores of a sorted set are small integers.
fn request(command: &str, key_number: u8, lengths: &[usize]) -> Vec<String> {
    let mut args = vec![command.to_owned(), format!("{{slot}}:{key_number:09}")];
    for (index, len) in lengths.iter().enumerate() {
        match command {
            "HSET" => args.push(format!("f{index:07}")),
            "ZADD" => args.push(index.to_string()),
            _ => {}
        }
        args.push(format!("e{index:07}{}", "x".repeat(len - 8)));
    }
    args
}

fn retained_bytes(session: &mut Session, request: &[String]) -> isize {
    let args: Vec<&[u8]> = request.iter().map(String::as_bytes).collect();
    measure(|| drop(session.call(&args))).1.retained
}

#[test]
fn small_collections_take_little_more_than_their_elements() {
    let cases: [(&str, &[usize], isize); 11] = [
        ("RPUSH", &[8; 3], 72),
        ("LPUSH", &[8; 3], 72),
        ("SADD", &[8; 3], 72),
        ("SADD", &[80; 3], 296),
        ("ZADD", &[8; 5], 96),
        ("ZADD", &[80; 3], 296),
        ("ZADD", &[8; 100], 1320),
        ("HSET", &[8; 3], 96),
        ("HSET", &[100, 20, 40, 8, 20, 40], 416),
        ("HSET", &[3072], 3200),
        ("HSET", &[80; 100], 11_400),
    ];
    for (command, lengths, bytes_max) in cases {
        let mut session = Session::new(1);
        // The first key allocates the table of the slot.
        retained_bytes(&mut session, &request(command, 0, lengths));
        let bytes = retained_bytes(&mut session, &request(command, 1, lengths));
        assert!(bytes <= bytes_max, "{command} of {lengths:?} takes {bytes} bytes");
    }
}
