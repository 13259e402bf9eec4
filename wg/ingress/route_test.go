package ingress

import (
	"net/http"
	"strings"
	"testing"
)

func TestTheLongestPathWinsInWholeSegments(t *testing.T) {
	f := run(t, replicas{"web": serveReplica(t, "web", echoHandler("web")), "api": serveReplica(t, "api", echoHandler("api"))}, nil)
	f.Set(Desired{Sites: map[string]Service{"x.example": serviceOf(80, "web"), "x.example/api": serviceOf(80, "api"), "y.example/api": serviceOf(80, "api")}})
	for path, want := range map[string]string{"/": "web", "/apiary": "web", "/api": "api", "/api/v1?a=b": "api", "/api/a%2Fb": "api"} {
		if status, body := f.get("X.example:80", path); status != http.StatusOK || !strings.HasPrefix(body, want+": GET "+path) {
			t.Errorf("%s: %d %q, want %s", path, status, body, want)
		}
	}
	for _, path := range []string{"/api/../admin", "/x/../api", "//api", "/api%2Fv1", "/api/%2e%2e/admin", "/api/..;/admin", "/api;x"} {
		if status, body := f.get("x.example", path); status != http.StatusBadRequest {
			t.Errorf("%s, which an app could read as the other app's: %d %q", path, status, body)
		}
	}
	if status, _ := f.get("y.example", "/"); status != http.StatusNotFound {
		t.Errorf("outside the only path of a host: %d", status)
	}
}

func TestARedirectNeedsNoReplicaAndKeepsThePath(t *testing.T) {
	f := run(t, replicas{}, nil)
	f.Set(Desired{Sites: map[string]Service{"www.example": {Redirect: "x.example", PreferHTTPS: true, HSTS: true}}})
	f.client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	res, _, err := f.request(f.client, "POST", "www.example", "//y.example/a?b", "")
	if err != nil || res.StatusCode != http.StatusPermanentRedirect || res.Header.Get("Location") != "http://x.example//y.example/a?b" || res.Header.Get("Strict-Transport-Security") != "" {
		t.Errorf("at an ingress without HTTPS: %+v, %v", res, err)
	}
}
