package e2bserver

import (
	"cmp"
	"compress/gzip"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/sandbox"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
)

var fileParameters = []string{"path", "username", "signature", "signature_expiration"}

// admitBySignature accepts the results of the SDK's downloadUrl and uploadUrl. They name no sandbox, so it tries all.
func (r *request) admitBySignature(c *client.Client) error {
	q, operation, suffix := r.URL.Query(), "read", ""
	if r.Method == http.MethodPost {
		operation = "write"
	}
	if text := q.Get("signature_expiration"); text != "" {
		if end, err := strconv.ParseInt(text, 10, 64); err != nil || end < time.Now().Unix() {
			return sandboxwire.Unauthenticated.Errorf("signature is already expired")
		}
		suffix = ":" + text
	}
	if strings.Contains(q.Get("username"), ":") { // the signed text would have two readings
		return errNoToken
	}
	all, err := sandbox.List(r.ctx, c)
	for _, b := range all {
		sum := sha256.Sum256([]byte(strings.Join([]string{q.Get("path"), operation, q.Get("username"), r.server.makeToken(envdToken, b.ID)}, ":") + suffix))
		if hmac.Equal([]byte(q.Get("signature")), []byte("v1_"+base64.RawStdEncoding.EncodeToString(sum[:]))) {
			r.id = b.ID
			return nil
		}
	}
	return cmp.Or(err, errNoToken)
}

func downloadFile(r *request) error {
	q, err := r.checkQuery(fileParameters...)
	if err != nil {
		return err
	}
	r.w.Header().Set("Content-Type", "application/octet-stream") // a browser must not run a guest's file at this address
	r.w.Header().Set("X-Content-Type-Options", "nosniff")
	hasBegun := false
	err = r.call(sandboxwire.Call{Op: sandboxwire.Read, Path: q.Get("path")}, nil, func(e sandboxwire.Event) error {
		hasBegun = true
		_, err := r.w.Write(e.Stdout)
		return err
	})
	if err != nil && hasBegun {
		panic(http.ErrAbortHandler) // the only way to say that the file is incomplete
	}
	return err
}

func uploadFiles(r *request) error {
	q, err := r.checkQuery(fileParameters...)
	if err != nil {
		return err
	}
	if encoding := r.Header.Get("Content-Encoding"); encoding == "gzip" {
		plain, err := gzip.NewReader(r.Body)
		if err != nil {
			return sandboxwire.Invalid.Errorf("the upload is not gzip: %v", err)
		}
		r.Request = r.Clone(r.ctx)
		r.Body = plain
	} else if encoding != "" {
		return refuse(fmt.Sprintf("the encoding %.40q", encoding))
	}
	metadata, written := map[string]string{}, &boundedList{}
	for header := range r.Header {
		if name, ok := strings.CutPrefix(strings.ToLower(header), "x-metadata-"); ok {
			metadata[name] = r.Header.Get(header)
		}
	}
	write := func(name string, content io.Reader) error {
		return r.call(sandboxwire.Call{Op: sandboxwire.Write, Path: cmp.Or(q.Get("path"), name), Metadata: metadata}, content, func(e sandboxwire.Event) error {
			entry := cmp.Or(e.Entry, &sandboxwire.Entry{})
			info := object{"name": entry.Name, "path": entry.Path, "type": "file"}
			if len(metadata) > 0 {
				info["metadata"] = metadata
			}
			return written.add(e, info)
		})
	}
	if strings.HasPrefix(r.Header.Get("Content-Type"), "multipart/") {
		err = forEachPart(r.Request, write)
	} else {
		err = write("", r.Body)
	}
	return r.answer(http.StatusOK, written.items, err)
}

var escapedInForm = regexp.MustCompile(`%(22|0A|0D)`)

func forEachPart(r *http.Request, use func(name string, content io.Reader) error) error {
	parts, err := r.MultipartReader()
	for err == nil {
		var part *multipart.Part
		if part, err = parts.NextPart(); err == io.EOF {
			return nil
		} else if err != nil {
			break
		}
		_, fields, err := mime.ParseMediaType(part.Header.Get("Content-Disposition")) // FileName would drop the folders
		if err != nil || fields["name"] != "file" {
			return refuse(fmt.Sprintf("the form field %.40q", fields["name"]))
		} else if name := fields["filename"]; escapedInForm.MatchString(name) && r.URL.Query().Get("path") == "" {
			return sandboxwire.Invalid.Errorf("%.200q is ambiguous, because a form writes quotes and line breaks like that; write this file with a call of its own", name)
		} else if err := use(name, part); err != nil {
			return err
		}
	}
	return sandboxwire.Invalid.Errorf("the upload is not a complete form: %v", err)
}
