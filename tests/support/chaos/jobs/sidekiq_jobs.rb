# Sidekiq for tests/chaos/job_queues.py. Each job appends its number to the file `runs`.
#
#     ruby sidekiq_jobs.rb FIRST END
#     sidekiq --require ./sidekiq_jobs.rb

require "sidekiq"

url, query = ENV.fetch("REDIS_URL").split("?")
options = {url: url, network_timeout: Integer(ENV.fetch("NETWORK_TIMEOUT", 60)), pool_timeout: 60}
options[:ssl_params] = {ca_file: URI.decode_www_form(query).to_h.fetch("ssl_ca_certs")} if query
Redis.silence_deprecations = true if defined?(Redis)
Sidekiq.configure_client { |config| config.redis = options }
Sidekiq.configure_server { |config| config.redis = options }

class Record
  include Sidekiq::Worker

  def perform(number)
    File.write("runs", "#{number}\n", mode: "a")
    sleep(Integer(ENV["JOB_MS"]) / 1000.0) if ENV["JOB_MS"]
  end
end

unless Sidekiq.server?
  numbers = Integer(ARGV[0])...Integer(ARGV[1])
  Sidekiq::Client.push_bulk("class" => Record, "args" => numbers.map { |number| [number] })
end
