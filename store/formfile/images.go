package formfile

import (
	"slices"
	"strings"
)

// commonImages are the images that most Dockerfiles start from. No base may have such a name.
var commonImages = strings.Fields(`
	adoptopenjdk almalinux alpine amazoncorretto amazonlinux archlinux bash buildpack-deps busybox caddy centos distroless
	eclipse-mosquitto eclipse-temurin elixir erlang fedora gcc golang gradle haproxy haskell httpd mariadb maven memcached
	mosquitto mysql nginx node openjdk perl php postgres python r-base rabbitmq redis rockylinux ruby rust scratch tomcat
	ubuntu varnish`)

// IsContainerImage reports whether a name always means a registry image, and never a base.
func IsContainerImage(name string) bool {
	if first, _, deep := strings.Cut(name, "/"); deep && (strings.ContainsAny(first, ".:") || first == "localhost") {
		return true
	}
	repo, tag, _ := strings.Cut(strings.TrimPrefix(name, "library/"), ":")
	if repo == "debian" {
		return strings.HasSuffix(tag, "-slim") || strings.HasSuffix(tag, "-backports")
	}
	return slices.Contains(commonImages, repo)
}

// moreOfficialImages are further well-known images of Docker Hub's library. Unlike the
// names of commonImages, a base may have one of these.
var moreOfficialImages = strings.Fields(`adminer arangodb cassandra chronograf clickhouse clojure consul couchbase couchdb dart debian
	drupal elasticsearch emqx flink fluentd ghost groovy hello-world influxdb jetty joomla jruby julia kibana kong logstash matomo
	mediawiki mongo mongo-express nats neo4j nextcloud odoo oraclelinux percona phpmyadmin pypy redmine registry rethinkdb solr
	sonarqube swift telegraf traefik wordpress xwiki yourls znc zookeeper`)

// IsOfficialImage reports whether a name without a slash, with or without a tag, is a well-known
// image of Docker Hub's library.
func IsOfficialImage(name string) bool {
	repo, _, _ := strings.Cut(name, ":")
	return slices.Contains(commonImages, repo) && repo != "scratch" || slices.Contains(moreOfficialImages, repo)
}
