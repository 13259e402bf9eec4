package sitelink

import (
	"bytes"
	"testing"
)

func FuzzMessage(f *testing.F) {
	var hello bytes.Buffer
	if err := WriteMessage(&hello, Hello{Kind: KindVisit, Name: "web.example", Chain: Chain{{1}}}); err != nil {
		f.Fatal(err)
	}
	f.Add(append(hello.Bytes(), "rest"...))
	f.Fuzz(func(t *testing.T, data []byte) {
		r := bytes.NewReader(data)
		if ReadMessage(r, &Hello{}) != nil {
			return
		}
		if size := int(data[1])<<16 | int(data[2])<<8 | int(data[3]); data[0] != 0 || size > MaxMessage || r.Len() != len(data)-4-size {
			t.Errorf("%d of %d bytes are left after a message of %d", r.Len(), len(data), size)
		}
	})
}
