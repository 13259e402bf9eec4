package diagnose

import (
	"fmt"
	"path/filepath"
	"strings"
)

// DescribeDaemonized returns the message for a program that forked into the background. For known
// programs, the message includes the option that prevents this.
func DescribeDaemonized(argv []string) string {
	name := filepath.Base(argv[0])
	line := strings.Join(argv, " ")
	if (name == "sh" || name == "bash") && len(argv) > 2 {
		line = argv[len(argv)-1]
		name = "the entrypoint"
	}
	text := name + " went to the background"
	for _, d := range foregroundOptions {
		if strings.Contains(line, d.name) {
			return fmt.Sprintf("%s; keep it in the foreground: %s", text, d.command)
		}
	}
	return text + "; keep it in the foreground"
}

var foregroundOptions = []struct{ name, command string }{
	{"nginx", "nginx -g 'daemon off;'"},
	{"apache2", "apache2ctl -D FOREGROUND"},
	{"php-fpm", "php-fpm with -F"},
	{"redis-server", "redis-server --daemonize no"},
	{"haproxy", "haproxy -db"},
	{"supervisord", "supervisord -n"},
	{"pm2 start", "pm2-runtime start"},
	{"memcached -d", "memcached without -d"},
	{"mongod", "mongod without --fork"},
	{"gunicorn", "gunicorn without --daemon"},
	{"dnsmasq", "dnsmasq -k"},
	{"postfix", "postfix start-fg"},
	{"cron", "cron -f"},
	{"sshd", "sshd -D"},
}
