package api

import (
	"bytes"
	"io"
	"strings"
	"testing"
)

func TestHeaders(t *testing.T) {
	var b bytes.Buffer
	want := ProxyRequest{Instance: "i", Slot: 2, Port: 80}
	if err := WriteHeader(&b, want); err != nil {
		t.Fatal(err)
	}
	b.WriteString("raw bytes")
	var got ProxyRequest
	if err := ReadHeader(&b, &got); err != nil || got != want || b.String() != "raw bytes" {
		t.Errorf("%+v, %v, rest %q", got, err, b.String())
	}
	for name, in := range map[string]string{
		"cut": `{"port":1`, "unknown key": "{\"x\":1}\n", "no json": "GET / HTTP/1.1\n", "endless": strings.Repeat("x", MaxHeader+1),
	} {
		if err := ReadHeader(strings.NewReader(in), &got); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
	if err := WriteHeader(io.Discard, strings.Repeat("x", MaxHeader)); err == nil {
		t.Error("WriteHeader accepted a header over the limit")
	}
}

// Reading any header is bounded, terminates, and consumes nothing after the header.
func FuzzReadHeader(f *testing.F) {
	for _, seed := range []string{"", "{}\n", `{"instance":"a","slot":1,"port":80}` + "\nrest", `{"port":-1}` + "\n", `{"no":1}` + "\n", "[[[[\n"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		r := bytes.NewReader(b)
		var req ProxyRequest
		err := ReadHeader(r, &req)
		if taken := len(b) - r.Len(); taken > MaxHeader {
			t.Fatalf("ReadHeader consumed %d bytes, more than MaxHeader", taken)
		} else if end := bytes.IndexByte(b, '\n'); err == nil && taken != end+1 {
			t.Fatalf("ReadHeader consumed %d bytes, but the line has %d", taken, end+1)
		}
	})
}
