package audit

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"lictor/rpc/wire"
	"lictor/rpc/wire/answers"
)

// This file puts the lines together. encoding/json would cost several times as much as the log may.

// Longer texts are cut, so that one request cannot fill a queue.
const (
	maxName = 4 << 10 // endpoints and names of objects
	maxText = 256     // all others
)

// appendText appends prefix, and value as a string of JSON.
func appendText(b []byte, prefix, value string, limit int) []byte {
	if len(value) > limit {
		value = value[:limit] + "..."
	}
	return answers.AppendField(b, prefix, value)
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

// nextDigit returns another hexadecimal digit than d.
func nextDigit(d byte) byte {
	const digits = "0123456789abcdef0"
	return digits[strings.IndexByte(digits, d)+1]
}

const timeLayout = "2006-01-02T15:04:05.000000000Z"

// clock writes times as in RFC 3339, in UTC. All have nine decimals, so they can be sorted as text.
type clock struct {
	second int64
	text   [len(timeLayout)]byte // of a time in that second
}

func (c *clock) append(b []byte, t time.Time) []byte {
	if second := t.Unix(); second != c.second || c.text[0] == 0 {
		c.second = second
		copy(c.text[:], t.UTC().Format(timeLayout))
	}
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

// appendUnknown describes a token that no server has named. Whoever has a token can tell by the
// fingerprint whether it was that one.
func appendUnknown(b []byte, secret string) []byte {
	sum := sha256.Sum256([]byte(secret))
	return appendIfSet(appendToken(b, Token{Description: "unknown token"}), `,"fingerprint":`, hex.EncodeToString(sum[:6]))
}

// minSecret is the length of the shortest secret that is looked for in other texts. A short one may be a word.
const minSecret = 16

// appendRequest appends Entry.request. If the token is valid, it hides its secret in all texts. It does not
// for other tokens, because a caller could then hide any text by sending it as his token.
func appendRequest(b []byte, r *Request, id *[idLength]byte, valid bool) []byte {
	public := func(text string) string {
		if valid && len(r.Secret) >= minSecret && len(text) >= len(r.Secret) {
			return strings.ReplaceAll(text, r.Secret, wire.HiddenToken)
		}
		return text
	}
	b = appendIfSet(b, `,"agent_token":`, r.AgentToken)
	b = appendIfSet(b, `,"user":`, r.User)
	b = appendIfSet(b, `,"certificate":`, r.Certificate)
	b = append(append(b, `},"request":{"id":"`...), id[:]...)
	b = appendText(b, `","operation":`, r.Operation, maxText)
	b = appendText(b, `,"endpoint":`, public(r.Endpoint), maxName)
	b = appendText(b, `,"remote_addr":`, r.RemoteAddr, maxText)
	b = appendText(b, `,"user_agent":`, public(r.UserAgent), maxText)
	b = appendText(b, `,"host":`, public(r.Host), maxText)
	prefix := `,"query_params":{`
	for _, p := range r.Params {
		b = appendText(appendText(b, prefix, public(p.Name), maxText), ":", public(p.Value), maxText)
		prefix = ","
	}
	if len(r.Params) > 0 {
		b = append(b, '}')
	}
	return b
}

func appendObject(b []byte, kind, name, verb string) []byte {
	if len(b) > 0 {
		b = append(b, ',')
	}
	b = appendText(appendText(b, `{"kind":`, kind, maxText), `,"name":`, name, maxName)
	return append(appendIfSet(b, `,"verb":`, verb), '}')
}

// appendEvent appends what both lines of a request begin with.
func (e *Entry) appendEvent(b []byte, at time.Time) []byte {
	b = append(b, `{"created_at":"`...)
	start := len(b)
	b = e.clock.append(b, at)
	now := b[start:]
	b = append(append(b, `","event_type":"audit","payload":{"id":"`...), e.id[:]...)
	b = append(append(b, `","version":"1","type":"`...), e.kind...)
	b = append(append(b, `","timestamp":"`...), now...)
	return append(append(append(b, `","auth":{`...), e.auth...), e.request...)
}

// appendEnd appends the rest of the last line.
func (e *Entry) appendEnd(b []byte, status int) []byte {
	if len(e.objects) > 0 {
		b = append(append(append(b, `,"objects":[`...), e.objects...), ']')
	}
	b = append(strconv.AppendInt(append(b, `},"response":{"status":"`...), int64(status), 10), '"')
	if e.rejected {
		b = append(b, `,"applied":false`...)
	}
	return append(b, `},"stage":"OperationComplete"}}`+"\n"...)
}
