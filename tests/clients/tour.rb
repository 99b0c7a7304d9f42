# redis-rb version of the cluster smoke test in tour.py: `tour.rb HOST PORT`.
require "redis"

def assert_equal(found, expected)
  raise found.inspect unless found == expected
end

client = Redis.new(cluster: ["redis://#{ARGV[0]}:#{ARGV[1]}"], timeout: 60)
(1..300).each do |number|
  client.set("ruby:#{number}", number)
  assert_equal client.get("ruby:#{number}"), number.to_s
end
assert_equal client.multi { |all| all.incr("own:ruby"); all.getdel("own:ruby") }, [1, "1"]
assert_equal client.eval("return redis.call('rpush', KEYS[1], ARGV[1])", ["own:ruby"], ["job"]), 1
assert_equal client.blpop("own:ruby"), ["own:ruby", "job"]
puts "#{client.scan_each(match: "ruby:*").to_a.uniq.size} keys"
