package dns

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"net/netip"
	"time"

	"github.com/miekg/dns"
)

// Cookies (RFC 7873) prove that a client receives what is sent to its address: it repeats
// a value from an earlier answer. The server's part has the layout of RFC 9018, section
// 4, but uses another hash. It consists of the version, three zero bytes, the time, and
// eight bytes of an HMAC with a random key of this process.
const (
	clientCookieSize = 8                // size of the client's part, in bytes
	serverCookieSize = 16               // size of this server's part, in bytes
	maxCookieAge     = time.Hour        // an older cookie is not valid
	cookieRenew      = 30 * time.Minute // age from which the client gets a new cookie
	cookieAhead      = 5 * time.Minute  // how far the time in a cookie may be in the future
)

type cookies struct{ key [32]byte }

func newCookies() *cookies {
	c := &cookies{}
	rand.Read(c.key[:]) // never fails
	return c
}

// serverPart returns the server's part of a cookie, for the client's part and address.
func (c *cookies) serverPart(client []byte, addr netip.Addr, issuedAt uint32) []byte {
	b := make([]byte, serverCookieSize)
	b[0] = 1 // the version
	binary.BigEndian.PutUint32(b[4:], issuedAt)
	mac := hmac.New(sha256.New, c.key[:])
	mac.Write(client[:clientCookieSize])
	mac.Write(b[:8])
	ip := addr.As16()
	mac.Write(ip[:])
	copy(b[8:], mac.Sum(nil))
	return b
}

// readCookie checks the cookie of the question, and sets q.hasValidCookie if it is valid. It also sets the cookie of the answer: the same
// cookie if that is valid and young, and otherwise a new one. It returns false if the question's cookie is malformed.
func (s *Server) readCookie(q *query) bool {
	for _, o := range q.opt.Option {
		c, ok := o.(*dns.EDNS0_COOKIE)
		if !ok {
			continue
		}
		b, err := hex.DecodeString(c.Cookie)
		hasServerCookie := len(b) >= 2*clientCookieSize && len(b) <= clientCookieSize+32 // a server's part has 8 to 32 bytes
		validLength := len(b) == clientCookieSize || hasServerCookie
		if err != nil || !validLength {
			return false // RFC 7873, section 5.2.2
		}
		client, server := b[:clientCookieSize], b[clientCookieSize:]
		now := s.now()
		if len(server) == serverCookieSize {
			issuedAt := binary.BigEndian.Uint32(server[4:])
			age := time.Duration(int32(uint32(now.Unix())-issuedAt)) * time.Second
			want := s.cookies.serverPart(client, q.from.Addr(), issuedAt)
			q.hasValidCookie = age <= maxCookieAge && age >= -cookieAhead && hmac.Equal(want, server)
			if q.hasValidCookie && age < cookieRenew {
				q.cookie = hex.EncodeToString(b)
				return true
			}
		}
		q.cookie = hex.EncodeToString(append(append([]byte(nil), client...),
			s.cookies.serverPart(client, q.from.Addr(), uint32(now.Unix()))...))
		return true
	}
	return true
}
