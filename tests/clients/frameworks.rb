# Clients with default settings: `frameworks.rb NAME plain|sentinel PORT JOB_TIMEOUT`.
# See tests/standalone/frameworks.rs for the protocol. Sidekiq runs its own worker in a child
# process, which requires this file.

require "redis"
require "sidekiq"

IS_MAIN = $PROGRAM_NAME == __FILE__
ENV["FRAMEWORK_ARGUMENTS"] = ARGV.join(" ") if IS_MAIN
NAME, MODE, PORT, JOB_TIMEOUT = ENV.fetch("FRAMEWORK_ARGUMENTS").split
OPTIONS =
  if MODE == "sentinel"
    { url: "redis://mymaster", sentinels: [{ host: "127.0.0.1", port: PORT.to_i }] }
  else
    { url: "redis://127.0.0.1:#{PORT}" }
  end
Redis.silence_deprecations = true
Sidekiq.redis = OPTIONS

class Job
  include Sidekiq::Worker

  def perform(number)
    Sidekiq.redis { |redis| redis.hincrby("runs:#{NAME}", number, 1) }
  end
end

def run(number)
  Job.perform_async(number)
  deadline = Time.now + JOB_TIMEOUT.to_i
  until Sidekiq.redis { |redis| redis.hexists("runs:#{NAME}", number) }
    raise "job #{number} has not run" if Time.now > deadline

    sleep 0.01
  end
end

if IS_MAIN
  spawn("setpriv", "--pdeathsig", "KILL", "sidekiq", "--require", File.expand_path(__FILE__), out: :err)
  $stdout.sync = true
  completed, errors, is_stopped = 0, 0, false
  submitting = Thread.new do
    until is_stopped
      begin
        run(completed + errors)
        completed += 1
      rescue StandardError => e
        errors += 1
        warn e.inspect
        sleep 0.1
      end
    end
  end
  $stdin.each_line do |line|
    break if line.strip == "stop"

    target = completed + 3
    sleep 0.01 while completed < target
    puts "busy"
  end
  is_stopped = true
  submitting.join
  repeated = Sidekiq.redis { |redis| redis.hvals("runs:#{NAME}") }.count { |runs| runs.to_i > 1 }
  puts "#{errors} errors, #{repeated} repeated"
end
