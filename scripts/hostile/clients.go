package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/wakeup"
)

// clientAttacks target the HTTP API and the streams to guests, as an admitted owner.
var clientAttacks = []attack{
	{name: "http-slow-headers", idle: true, role: asClient, reason: "time", execute: slowRequests("GET /v1/health HTTP/1.1\r\nHost: x\r\nX: ")},
	{
		name: "http-slow-body", idle: true, role: asClient, reason: "time",
		execute: slowRequests("POST /v1/statements HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n"),
	},
	{name: "http-large-headers", role: asClient, reason: "shape", execute: expectStatus(http.StatusRequestHeaderFieldsTooLarge,
		"GET /v1/health HTTP/1.1\r\nHost: x\r\nX: "+strings.Repeat("x", 1<<20)+"\r\n\r\n")},
	{
		name: "http-large-body", role: asClient, reason: "size",
		execute: expectStatus(http.StatusRequestEntityTooLarge, rawPost("/v1/statements", `{"statements":["`+strings.Repeat("A", 4<<20)+`"]}`)),
	},
	{
		name: "http-nested", role: asClient, reason: "shape",
		execute: expectStatus(http.StatusBadRequest, rawPost("/v1/statements", `{"statements":`+strings.Repeat("[", 900_000))),
	},
	{name: "http-no-http", role: asClient, reason: "shape", execute: expectStatus(http.StatusBadRequest, "\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n")},
	{name: "http-smuggled", role: asClient, reason: "shape", execute: expectStatus(http.StatusBadRequest,
		"POST /v1/statements HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nContent-Length: 50\r\n\r\n{}")},
	{name: "http-operators-verbs", role: asClient, reason: "authority", execute: expectStatus(http.StatusForbidden,
		rawPost("/v1/node/drain", `{"draining":true}`), rawPost("/v1/invites", `{}`), rawPost("/v1/bases", `{}`),
		rawPost("/v1/nodes/12D3KooWEXbUdA2BTkvhN6ztFo5APBkDzKn6rVCAXCDZx9zBTK1z/forget", `{}`), rawGet("/debug/pprof/heap"))},
	{name: "http-anothers-logs", role: asClient, reason: "authority", needs: func(p attackInputs) bool { return p.victim != "" }, execute: anothersLogs},
	{name: "http-streams", role: asClient, reason: "rate", execute: manyStreams},
	{name: "guest-anothers", role: asClient, reason: "authority", needs: func(p attackInputs) bool { return p.victim != "" }, execute: anothersGuest},
	{name: "guest-no-header", role: asClient, reason: "shape", execute: guestHeaders(strings.Repeat("x", 70<<10) + "\n")},
}

func rawPost(path, body string) string {
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", path, len(body), body)
}

func rawGet(path string) string { return "GET " + path + " HTTP/1.1\r\nHost: x\r\n\r\n" }

// sendRawRequest sends raw on an API stream and reads the whole response.
func (l *attacker) sendRawRequest(ctx context.Context, to peer.ID, raw string) (status int, err error) {
	s, err := l.openStream(ctx, to, "api/1")
	if err != nil {
		return 0, err
	}
	defer s.Reset()
	defer context.AfterFunc(ctx, func() { _ = s.Reset() })()
	go func() { _, _ = io.WriteString(s, raw) }() // the response may come before the request is complete
	res, err := http.ReadResponse(bufio.NewReader(s), nil)
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()
	_, err = io.Copy(io.Discard, res.Body)
	return res.StatusCode, err
}

// expectStatus sends each request and returns their number, or 0 if one gets another status.
func expectStatus(want int, raws ...string) attackFunc {
	return func(ctx context.Context, l *attacker, _ int, to peer.ID) (refused int) {
		for _, raw := range raws {
			if status, err := l.sendRawRequest(ctx, to, raw); err != nil || status != want {
				return 0
			}
			refused++
		}
		return refused
	}
}

// slowRequests starts as many requests as allowed, and trickles bytes until the node ends them.
func slowRequests(first string) attackFunc {
	return func(ctx context.Context, l *attacker, _ int, to peer.ID) (ended int) {
		var open []network.Stream
		for range 16 {
			s, err := l.beginStream(ctx, to, "api/1", []byte(first))
			if err != nil {
				return 0
			}
			open = append(open, s)
			go writeSlowly(l, s)
		}
		for _, s := range open {
			_, _ = io.Copy(io.Discard, s)
			if ctx.Err() != nil {
				return 0
			}
			ended++
		}
		return ended
	}
}

// anothersLogs requests data that only the instance's owner may see.
func anothersLogs(ctx context.Context, l *attacker, n int, to peer.ID) int {
	base := "/v1/instances/" + l.inputs.victim
	return expectStatus(http.StatusForbidden, rawGet(base+"/logs"), rawGet(base+"/secrets"), rawGet("/v1/events?instance="+l.inputs.victim))(ctx, l, n, to)
}

// manyStreams opens more API streams than one peer may have.
func manyStreams(ctx context.Context, l *attacker, _ int, to peer.ID) (sent int) {
	for range 64 {
		if _, err := l.beginStream(ctx, to, "api/1", []byte("GET ")); err == nil {
			sent++
		}
	}
	wakeup.Sleep(ctx, time.Second) // meanwhile honest clients send requests
	return sent
}

// anothersGuest requests a port and a shell of another owner's instance.
func anothersGuest(ctx context.Context, l *attacker, n int, to peer.ID) int {
	proxy := fmt.Sprintf(`{"instance":%q,"slot":0,"port":22}`+"\n", l.inputs.victim)
	exec := fmt.Sprintf(`{"instance":%q,"slot":0,"exec":{"argv":["sh"]}}`+"\n", l.inputs.victim)
	return l.sendGuestHeader(ctx, to, "proxy/1", proxy) + l.sendGuestHeader(ctx, to, "exec/1", exec)
}

func guestHeaders(header string) attackFunc {
	return func(ctx context.Context, l *attacker, _ int, to peer.ID) int {
		return l.sendGuestHeader(ctx, to, "proxy/1", header) + l.sendGuestHeader(ctx, to, "exec/1", header)
	}
}

// sendGuestHeader opens a stream to a guest, and returns 1 if the node refuses it.
func (l *attacker) sendGuestHeader(ctx context.Context, to peer.ID, name, header string) int {
	s, err := l.openStream(ctx, to, name)
	if err != nil {
		return 0
	}
	defer s.Reset()
	if _, err := io.WriteString(s, header); err != nil {
		return 0
	}
	answer, err := bufio.NewReader(s).ReadString('\n')
	if err != nil || !strings.Contains(answer, `"ok":false`) {
		return 0
	}
	return 1
}
