package ingress

import "net/http"

// StickyCookie is the name of the cookie that keeps a client on its replica. Its value is a
// [Replica.Tag]; an unknown tag is ignored.
const StickyCookie = "formation-replica"

func stickyTag(r *http.Request) string {
	c, err := r.Cookie(StickyCookie)
	if err != nil {
		return ""
	}
	return c.Value
}

// setStickyCookie sets the cookie to b's tag, unless the client already sent that tag.
func (s *service) setStickyCookie(res *http.Response, b *backend, tag string) {
	if !s.sticky || s.tags[tag] == b {
		return
	}
	for mine, of := range s.tags { // any order: a backend has one tag
		if of == b {
			c := http.Cookie{Name: StickyCookie, Value: mine, Path: "/", HttpOnly: true}
			if res.Request.Header.Get("X-Forwarded-Proto") == "https" {
				// Send the cookie on cross-site requests too, as the app's own cookies may be.
				c.Secure, c.SameSite = true, http.SameSiteNoneMode
			}
			res.Header.Add("Set-Cookie", c.String())
			return
		}
	}
}
