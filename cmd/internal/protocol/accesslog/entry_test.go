package accesslog

import (
	"net/http/httptest"
	"net/netip"
	"testing"
)

func TestAnEntryHasNoSecrets(t *testing.T) {
	r := httptest.NewRequest("GET", "https://ann:hunter2@web.example/reset%20it?token=hunter2", nil)
	r.Header.Set("Referer", "https://ann:hunter2@mail.example/hunter2?hunter2")
	r.Header.Set("Cookie", "session=hunter2")
	r.Header.Set("Authorization", "Bearer hunter2")
	for _, tt := range [][3]string{{"203.0.113.7", Short, "203.0.113.0/24"}, {"2001:db8:1:2::7", Short, "2001:db8:1::/48"}, {"203.0.113.7", Full, "203.0.113.7"}} {
		want := Entry{Client: tt[2], Host: "web.example", Method: "GET", Path: "/reset%20it", Protocol: "HTTP/1.1", Referrer: "https://mail.example"}
		if got := Describe(r, netip.MustParseAddr(tt[0]), tt[1]).Cleaned(); got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
	}
}
