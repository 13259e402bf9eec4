package formfile

import (
	"slices"
	"strings"
)

// imagePackages are the images that most Dockerfiles begin with, and the packages
// of Debian 12 that bring the same program; "" where the system itself is meant.
var imagePackages = map[string]string{
	"adoptopenjdk": "default-jre-headless", "almalinux": "", "alpine": "", "amazoncorretto": "default-jre-headless", "amazonlinux": "",
	"archlinux": "", "bash": "bash", "buildpack-deps": "build-essential", "busybox": "busybox", "caddy": "caddy", "centos": "",
	"distroless": "", "eclipse-temurin": "default-jre-headless", "elixir": "elixir", "erlang": "erlang", "fedora": "",
	"gcc": "build-essential", "golang": "golang", "gradle": "gradle", "haproxy": "haproxy", "haskell": "ghc", "httpd": "apache2",
	"mariadb": "mariadb-server", "maven": "maven", "memcached": "memcached", "mosquitto": "mosquitto", "eclipse-mosquitto": "mosquitto",
	"mysql": "mariadb-server", "nginx": "nginx", "node": "nodejs npm", "openjdk": "default-jre-headless", "perl": "perl", "php": "php-cli",
	"postgres": "postgresql", "python": "python3 python-is-python3", "r-base": "r-base", "rabbitmq": "rabbitmq-server", "redis": "redis-server",
	"rockylinux": "", "ruby": "ruby", "rust": "cargo", "scratch": "", "tomcat": "tomcat10", "ubuntu": "", "varnish": "varnish",
}

// ContainerImage says whether a name is that of an image of a container registry,
// which no base is, and gives the Debian packages to INSTALL in its place, if any.
func ContainerImage(name string) (packages string, is bool) {
	repo, tag, _ := strings.Cut(name, ":")
	first, _, deep := strings.Cut(name, "/")
	if deep && (strings.ContainsAny(first, ".:") || first == "localhost") {
		if i := strings.LastIndexByte(name, '/'); i >= 0 {
			repo, _, _ = strings.Cut(name[i+1:], ":")
		}
		return imagePackages[repo], true
	}
	repo = strings.TrimPrefix(repo, "library/")
	if repo == "debian" {
		return "", strings.HasSuffix(tag, "-slim") || strings.HasSuffix(tag, "-backports")
	}
	packages, is = imagePackages[repo]
	return packages, is
}

// BaseHint is what to write in place of an image, on one line.
func BaseHint(packages string) string {
	hint := "FROM " + DefaultFrom
	if packages != "" {
		hint += ", and on the next line INSTALL " + packages
	}
	return hint
}

// moreOfficialImages are further well-known images of Docker Hub's library. Unlike the
// names of imagePackages, a base may have one of these.
var moreOfficialImages = strings.Fields(`adminer arangodb cassandra chronograf clickhouse clojure consul couchbase couchdb dart debian
	drupal elasticsearch emqx flink fluentd ghost groovy hello-world influxdb jetty joomla jruby julia kibana kong logstash matomo
	mediawiki mongo mongo-express nats neo4j nextcloud odoo oraclelinux percona phpmyadmin pypy redmine registry rethinkdb solr
	sonarqube swift telegraf traefik wordpress xwiki yourls znc zookeeper`)

// IsOfficialImage says whether a name without a slash, with or without a tag, is a
// well-known image of Docker Hub's library.
func IsOfficialImage(name string) bool {
	repo, _, _ := strings.Cut(name, ":")
	_, known := imagePackages[repo]
	return known && repo != "scratch" || slices.Contains(moreOfficialImages, repo)
}
