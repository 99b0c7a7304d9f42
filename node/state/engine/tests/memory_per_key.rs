//! The bytes that a collection takes together with its key, without the key's share of its table.

use crate::support::allocator::measure;
use crate::support::session::Session;

/// Returns a request that stores distinct elements of these lengths. The key has 16 bytes, the
/// fields of a hash have 8, and the scores of a sorted set are small integers.
fn request(command: &str, key_number: u8, lengths: &[usize]) -> Vec<String> {
    let mut args = vec![command.to_owned(), format!("{{slot}}:{key_number:09}")];
    if command == "HSETEX" {
        args.extend(["EX", "1000", "FIELDS", &lengths.len().to_string()].map(str::to_owned));
    }
    for (index, len) in lengths.iter().enumerate() {
        match command {
            "HSET" | "HSETEX" => args.push(format!("f{index:07}")),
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
        ("HSET", &[80; 100], 10_600),
    ];
    for (command, lengths, bytes_max) in cases {
        let mut session = Session::new(1);
        // The first key allocates the table of the slot.
        retained_bytes(&mut session, &request(command, 0, lengths));
        let bytes = retained_bytes(&mut session, &request(command, 1, lengths));
        assert!(bytes <= bytes_max, "{command} of {lengths:?} takes {bytes} bytes");
    }
}

#[test]
fn indexed_collections_take_little_more_than_their_elements() {
    let mixed = [8, 20, 8, 80, 40, 8, 500].repeat(143);
    let cases: [(&str, &[usize], usize); 9] = [
        ("SADD", &[8; 1000], 21),
        ("SADD", &[80; 1000], 97),
        ("SADD", &[500; 100], 527),
        ("ZADD", &[80; 100], 130),
        ("ZADD", &[500; 1000], 550),
        ("HSET", &[500; 100], 550),
        ("HSET", &[500; 1000], 550),
        ("HSET", &mixed, 125),
        ("HSETEX", &[80; 1000], 123),
    ];
    for (command, lengths, element_bytes_max) in cases {
        let mut session = Session::new(1);
        retained_bytes(&mut session, &request(command, 0, lengths));
        let request = request(command, 1, lengths);
        let bytes = retained_bytes(&mut session, &request) as usize;
        let case = format!("{command} of {} elements from {} bytes", lengths.len(), lengths[0]);
        assert!(bytes <= element_bytes_max * lengths.len(), "{case} takes {bytes} bytes");
        let key = session.engine.inspect(0, request[1].as_bytes(), 0).expect("the key exists");
        let counted = key.memory_bytes;
        assert!(counted.abs_diff(bytes) < bytes / 12, "{case} counts {counted} of {bytes} bytes");
    }
}
