package diagnose

import (
	"testing"
)

func TestDescribeDaemonized(t *testing.T) {
	for want, argv := range map[string][]string{
		"nginx went to the background; keep it in the foreground: nginx -g 'daemon off;'":               {"/usr/sbin/nginx", "-c", "/x"},
		"the entrypoint went to the background; keep it in the foreground: redis-server --daemonize no": {"/bin/sh", "-c", "redis-server /etc/redis.conf"},
		"acmed went to the background; keep it in the foreground":                                       {"acmed"},
	} {
		if got := DescribeDaemonized(argv); got != want {
			t.Errorf("%q", got)
		}
	}
}
