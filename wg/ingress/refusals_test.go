package ingress

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestCrowdedSiteLeavesRoomAndNamesItsLimit(t *testing.T) {
	arrived, limits := make(chan struct{}), make(chan string, 1)
	rs := replicas{"blog": serveReplica(t, "blog", echoHandler("blog")), "chat": serveReplica(t, "chat", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		arrived <- struct{}{}
		<-r.Context().Done()
	}))}
	f := run(t, rs, func(c *Config) {
		c.Limits.Requests, c.OnLimit = 16, func(instance, limit string) { limits <- instance + ": " + limit }
	})
	chat := serviceOf(80, "chat")
	chat.Instance = "chat"
	f.Set(Desired{Sites: map[string]Service{"chat.example": chat, "www.chat.example": chat, "blog.example": serviceOf(80, "blog")}})
	for range 14 {
		c := dialWithDeadline(t, f.address)
		defer c.Close()
		fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: chat.example\r\n\r\n")
		<-arrived
	}
	upload := dialWithDeadline(t, f.address)
	defer upload.Close()
	fmt.Fprint(upload, "POST / HTTP/1.1\r\nHost: www.chat.example\r\nContent-Length: 2\r\n\r\nx")
	if answer, err := io.ReadAll(upload); err != nil || !strings.HasPrefix(string(answer), "HTTP/1.1 503") {
		t.Fatalf("a further visitor with a slow upload got %q, %v", answer, err)
	}
	if got := <-limits; got != "chat: their share of the ingress's 16 open requests" {
		t.Errorf("the limit is %q", got)
	}
	if status, _ := f.get("blog.example", "/"); status != http.StatusOK {
		t.Errorf("another site answers %d", status)
	}
}

func TestQuietGRPCStreamStaysOpen(t *testing.T) {
	rs := replicas{"sink": sinkReplica(t), "a": serveReplica(t, "a", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()
		_, _ = io.Copy(w, r.Body) // the client checks the echo
	}))}
	f := run(t, rs, func(c *Config) { c.Limits.Stall = 500 * time.Millisecond })
	f.Set(Desired{Sites: map[string]Service{"x.example": serviceOf(80, "a"), sink: serviceOf(80, "sink")}})
	via := &http.Transport{Protocols: new(http.Protocols)}
	via.Protocols.SetUnencryptedHTTP2(true)
	defer via.CloseIdleConnections()
	in, out := io.Pipe()
	r, err := http.NewRequestWithContext(t.Context(), "POST", "http://"+f.address+"/svc/Watch", in)
	if err != nil {
		t.Fatal(err)
	}
	r.Host, r.Header = "x.example", http.Header{"Content-Type": {"application/grpc"}}
	res, err := via.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	f.outlast()
	_, err = io.WriteString(out, "still here")
	out.CloseWithError(err)
	if got, err := io.ReadAll(res.Body); err != nil || string(got) != "still here" {
		t.Errorf("%q, %v", got, err)
	}
}
