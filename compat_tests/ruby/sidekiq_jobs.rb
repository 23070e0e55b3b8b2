# Runs jobs in a Sidekiq process and prints the results: ruby sidekiq_jobs.rb
# REDIS_URL names the server, and SIDEKIQ_NAMESPACE an optional prefix of all keys.
require "sidekiq"
require "sidekiq/api"

DEADLINE_S = 60
OPTIONS = { namespace: ENV["SIDEKIQ_NAMESPACE"], timeout: DEADLINE_S }.compact

Redis.silence_deprecations = true
Sidekiq.configure_client { |config| config.redis = OPTIONS }
Sidekiq.configure_server do |config|
  config.redis = OPTIONS
  config.options[:poll_interval_average] = 0.1
end

class Note
  include Sidekiq::Worker

  def perform(text)
    Sidekiq.redis { |redis| redis.rpush("notes", text) }
  end
end

class Failing
  include Sidekiq::Worker
  sidekiq_options retry: 1
  sidekiq_retry_in { 3600 }

  def perform
    raise "broken"
  end
end

class Endless < Note
  def perform
    super("endless")
    Thread::Queue.new.pop
  end
end

def notes
  Sidekiq.redis { |redis| redis.lrange("notes", 0, -1) }
end

def wait_for(name)
  deadline = Time.now + DEADLINE_S
  until (found = yield)
    abort "timeout while waiting for #{name}" if Time.now > deadline
    sleep 0.02
  end
  found
end

def main
  Note.perform_async("plain")
  Note.set(queue: "urgent").perform_async("urgent")
  Note.perform_in(0.5, "scheduled")
  Failing.perform_async
  # The test may kill a node before it sends a line.
  puts "waiting"
  $stdout.flush
  $stdin.gets

  found = { queues: Sidekiq::Queue.all.to_h { |queue| [queue.name, queue.size] } }
  # With a second thread, a pending BRPOP could take the job that the shutdown puts back.
  options = %w[--concurrency 1 --timeout 1 --queue urgent --queue default]
  worker = spawn("sidekiq", "--require", File.expand_path(__FILE__), *options, out: :err)
  found[:heartbeat] = wait_for("a heartbeat") { Sidekiq::ProcessSet.new.first }["queues"]
  wait_for("a retry") { Sidekiq::RetrySet.new.first }.reschedule(Time.now)
  found[:dead] = wait_for("a dead job") { Sidekiq::DeadSet.new.first }["error_message"]
  wait_for("the scheduled job") { notes.include?("scheduled") }

  Endless.perform_async
  wait_for("the endless job") { notes.include?("endless") }
  Process.kill("TERM", worker)
  found[:exit] = Process.wait2(worker).last.exitstatus
  found[:notes] = notes
  found[:requeued] = Sidekiq::Queue.new.map(&:klass)
  stats = Sidekiq::Stats.new
  %i[enqueued retry_size dead_size].each { |name| found[name] = stats.send(name) }
  puts JSON.generate(found)
end

# The worker loads this file, too.
main unless Sidekiq.server?
