# redis-rb version of the cluster smoke test in smoke.py: `smoke.rb HOST PORT`.
require "redis"

def assert_equal(actual, expected)
  raise actual.inspect unless actual == expected
end

client = Redis.new(cluster: ["redis://#{ARGV[0]}:#{ARGV[1]}"], timeout: 60)
(1..300).each do |number|
  client.set("ruby:#{number}", number)
  assert_equal client.get("ruby:#{number}"), number.to_s
end
assert_equal client.multi { |tx| tx.incr("own:ruby"); tx.getdel("own:ruby") }, [1, "1"]
assert_equal client.eval("return redis.call('rpush', KEYS[1], ARGV[1])", ["own:ruby"], ["job"]), 1
assert_equal client.blpop("own:ruby"), ["own:ruby", "job"]
puts "#{client.scan_each(match: "ruby:*").to_a.uniq.size} keys"
