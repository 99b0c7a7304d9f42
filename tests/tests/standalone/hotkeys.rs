//! `HOTKEYS` gives the same results on both ports of a leader.

use quoris_tests::node::Node;

use super::Client;

#[test]
fn hotkeys_samples_time_and_traffic_of_every_key() {
    const COUNT: usize = 2000;
    let node = Node::start_gateway(&["--appendfsync", "no"]);
    for address in [node.address(), node.standalone_address()] {
        let mut client = Client::connect(address);
        for (request, reply) in [
            ("*2\r\n$3\r\nGET\r\n$2\r\nr?\r\n", "$-1\r\n"),
            ("*3\r\n$3\r\nSET\r\n$2\r\nw?\r\n$1\r\nv\r\n", "+OK\r\n"),
        ] {
            assert_eq!(client.call("HOTKEYS START METRICS 2 CPU NET SAMPLE 2"), "OK");
            let pair = ["1", "2"].map(|suffix| request.replace('?', suffix)).concat();
            client.0.send(pair.repeat(COUNT / 2).as_bytes()).unwrap();
            client.read(COUNT);
            let report = client.call("HOTKEYS STOP; HOTKEYS GET");
            let after = |name| report.split_once(name).unwrap().1.trim_start();
            let number = |name| after(name).split(' ').next().unwrap().parse::<usize>().unwrap();
            let bytes = COUNT * (request.len() + reply.len());
            assert_eq!(number("net-bytes-all-commands-all-slots"), bytes, "{report}");
            assert!(number("total-net-bytes").abs_diff(bytes / 2) < bytes / 10, "{report}");
            for ranking in ["by-cpu-time-us", "by-net-bytes"] {
                let keys_and_costs = after(ranking).split(']').next().unwrap();
                assert_eq!(keys_and_costs.split(' ').count(), 4, "{report}");
            }
        }
    }
}
