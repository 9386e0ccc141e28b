package audit

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"time"

	"lictor/internal/apijson"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// This file builds the JSON lines by hand, because encoding/json would be several times too slow. A line has this form:
//
//	{"created_at":..., "payload":{"id":..., "auth":{...}, "request":{...}, "response":{...}, "stage":...}}
//
// A request has one line for its start and one for its end. Only the last line has "response". The functions append fragments of a
// line, so one function may close an object that another has opened.
// An argument named prefix is the literal JSON before a value, such as `,"user":`.

// Longer texts are cut, so that one request cannot fill a queue.
const (
	MaxName = 4 << 10 // endpoints and names of objects
	maxText = 256     // all others
)

// clip cuts a text to one byte more than the limit, so that appendText marks it as cut.
func clip(text string, limit int) string { return text[:min(len(text), limit+1)] }

// clipAndRedact clips a text that the sender of the request chose, and redacts anything in it that looks like a secret.
func clipAndRedact(text string) string { return redact.Text(clip(text, maxText)) }

// appendText appends prefix, and value as a string of JSON.
func appendText(b []byte, prefix, value string, limit int) []byte {
	if len(value) > limit {
		value = value[:limit] + "..."
	}
	return apijson.AppendField(b, prefix, value)
}

// appendIfSet is like appendText. It appends nothing for an empty value.
func appendIfSet(b []byte, prefix, value string) []byte {
	if value == "" {
		return b
	}
	return appendText(b, prefix, value, maxText)
}

const idLength = 36

// newID makes a UUID. It is no secret.
func newID(id *[idLength]byte) {
	var random [16]byte
	binary.LittleEndian.PutUint64(random[:], rand.Uint64())
	binary.LittleEndian.PutUint64(random[8:], rand.Uint64())
	hex.Encode(id[:], random[:4])
	hex.Encode(id[9:], random[4:6])
	hex.Encode(id[14:], random[6:8])
	hex.Encode(id[19:], random[8:10])
	hex.Encode(id[24:], random[10:])
	id[8], id[13], id[18], id[23] = '-', '-', '-', '-'
}

// nextDigit returns the hexadecimal digit after d, wrapping from f to 0.
func nextDigit(d byte) byte {
	const digits = "0123456789abcdef0"
	return digits[strings.IndexByte(digits, d)+1]
}

const timeLayout = "2006-01-02T15:04:05.000000000Z"

// clock writes times as in RFC 3339, in UTC. All have nine decimals, so they can be sorted as text.
type clock struct {
	second int64
	text   [len(timeLayout)]byte // the last time that was written; it is reused while the second stays the same
}

func (c *clock) append(b []byte, t time.Time) []byte {
	if second := t.Unix(); second != c.second || c.text[0] == 0 {
		c.second = second
		copy(c.text[:], t.UTC().Format(timeLayout))
	}
	// Write the nanoseconds into the cached text, from the last digit back to the dot.
	for i, n := len(c.text)-2, t.Nanosecond(); c.text[i] != '.'; i, n = i-1, n/10 {
		c.text[i] = '0' + byte(n%10)
	}
	return append(b, c.text[:]...)
}

func appendToken(b []byte, t Token) []byte {
	b = appendText(b, `"accessor_id":`, t.Accessor, maxText)
	b = appendText(b, `,"description":`, t.Description, maxText)
	return append(t.Created.AppendFormat(append(b, `,"create_time":"`...), time.RFC3339Nano), '"')
}

// appendUnknown describes a token that no server has identified. A reader who has a token can compare its fingerprint
// with the one in the log.
func appendUnknown(b []byte, secret string) []byte {
	return appendIfSet(appendToken(b, Token{Description: "unknown token"}), `,"fingerprint":`, redact.Fingerprint(secret))
}

// minSecret is the length of the shortest secret that is searched for in other texts. A shorter secret may be an
// ordinary word.
const minSecret = 16

// hideOwnSecret hides the secret of the request's token in text, even if it does not look like a secret. It does so
// only for a valid token. Otherwise a caller could hide any text from the log by sending that text as the token.
func (e *Entry) hideOwnSecret(text string) string {
	if e.tokenValid && len(e.secret) >= minSecret && len(text) >= len(e.secret) {
		return strings.ReplaceAll(text, e.secret, wire.HiddenToken)
	}
	return text
}

// appendRequest appends the text for Entry.request: the last fields of the object "auth", and the object "request" without its
// closing brace. It writes name in place of r.Name.
func (e *Entry) appendRequest(b []byte, r *Request, name string) []byte {
	sanitize := func(text string) string { return clipAndRedact(e.hideOwnSecret(text)) }
	b = appendIfSet(b, `,"agent_token":`, r.AgentToken)
	b = appendIfSet(b, `,"user":`, r.User)
	b = appendIfSet(b, `,"certificate":`, r.Certificate)
	b = append(append(b, `},"request":{"id":"`...), e.id[:]...)
	b = appendText(b, `","operation":`, sanitize(r.Operation), maxText)
	b = appendText(b, `,"endpoint":`, e.hideOwnSecret(r.Endpoint+name), MaxName)
	b = appendText(b, `,"remote_addr":`, r.RemoteAddr, maxText)
	b = appendText(b, `,"user_agent":`, sanitize(r.UserAgent), maxText)
	b = appendText(b, `,"host":`, sanitize(r.Host), maxText)
	b = e.appendHeaders(b, r.Header)
	prefix := `,"query_params":{`
	for _, p := range r.Params {
		b = appendText(appendText(b, prefix, sanitize(p.Name), maxText), ":", sanitize(p.Value), maxText)
		prefix = ","
	}
	if len(r.Params) > 0 {
		b = append(b, '}')
	}
	return b
}

// appendHeaders appends the object "headers", unless it is empty. A long value is cut at the beginning, because each
// proxy appends to the end, and the caller must not be able to push those entries out.
func (e *Entry) appendHeaders(b []byte, h http.Header) []byte {
	start, prefix := len(b), `,"headers":{`
	for _, name := range ForwardingHeaders {
		if len(h[name]) == 0 {
			continue
		}
		value := redact.Text(e.hideOwnSecret(strings.Join(h[name], ", ")))
		if len(value) > maxText {
			value = "..." + value[len(value)-maxText:]
		}
		b = apijson.AppendField(apijson.AppendField(b, prefix, name), ":", value)
		prefix = ","
	}
	if len(b) > start {
		b = append(b, '}')
	}
	return b
}

// appendObjects appends the list "objects", unless it is empty. If the request has failed, everything in the names that looks like
// a secret is redacted. If it has succeeded, only token secrets and join tokens are.
func (e *Entry) appendObjects(b []byte, succeeded bool) []byte {
	if len(e.objects) == 0 {
		return b
	}
	sanitize := redact.Text
	if succeeded {
		sanitize = e.objectName
	}
	prefix := `,"objects":[{"kind":`
	for _, o := range e.objects {
		b = appendText(appendText(b, prefix, o.kind, maxText), `,"name":`, sanitize(e.hideOwnSecret(o.name)), MaxName)
		b = appendIfSet(b, `,"node":`, sanitize(e.hideOwnSecret(o.node)))
		b = append(appendIfSet(b, `,"verb":`, clipAndRedact(o.verb)), '}')
		prefix = `,{"kind":`
	}
	return append(b, ']')
}

// appendEvent appends the part that the first and the last line of a request have in common.
func (e *Entry) appendEvent(b []byte, eventTime time.Time) []byte {
	b = append(b, `{"created_at":"`...)
	start := len(b)
	b = e.clock.append(b, eventTime)
	timestamp := b[start:]
	b = append(append(b, `","event_type":"audit","payload":{"id":"`...), e.id[:]...)
	b = append(append(b, `","version":"1","type":"`...), e.kind...)
	b = append(append(b, `","timestamp":"`...), timestamp...)
	return append(append(append(b, `","auth":{`...), e.auth...), e.request...)
}

// appendEnd appends the rest of the last line.
func (e *Entry) appendEnd(b []byte, status int, succeeded bool) []byte {
	b = e.appendObjects(b, succeeded)
	b = append(strconv.AppendInt(append(b, `},"response":{"status":"`...), int64(status), 10), '"')
	if e.notApplied {
		b = append(b, `,"applied":false`...)
	}
	return append(b, `},"stage":"OperationComplete"}}`+"\n"...)
}
