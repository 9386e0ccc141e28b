package dns

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/miekg/dns"

	"lictor/internal/limit"
)

// This file parses a question, and packs its answer within the size that the sender may receive. respond.go decides what the answer
// says.

// query is one question, with the facts about its sender that decide what the answer may
// look like. Only the goroutine that answers it uses it.
type query struct {
	dns.Question
	msg   *dns.Msg
	lower string // Question.Name in lower case

	from           netip.AddrPort
	tcp            bool
	size           int // of the received message, in bytes
	start          time.Time
	opt            *dns.OPT // OPT record of the question; nil without EDNS
	cookie         string   // cookie of the answer, in hex; "" for none
	hasValidCookie bool     // the sender returned a valid cookie, so its address is not forged

	settings *generation // as they were when the question arrived
	// place lets the answer wait for servers or recursors. If it is nil, a step that would have to wait returns errWouldBlock.
	place    *place
	waitsFor destination // of the latest such step
	// perClient means that the answer depends on the client's network. answerOPT tells that to caches, as the scope of the client subnet.
	perClient bool
	timer     *timer        // measures this query
	packed    *packedAnswer // the answer, if respond returns no message because the records are already packed
	// relayed is the OPT record of the recursor's answer that is relayed; nil if there is
	// none.
	relayed *dns.OPT
}

// errWouldBlock is returned if answering would have to wait, but the query has no place. It is not a failure: the
// listener answers the query again, in a goroutine that may wait.
var errWouldBlock = errors.New("dns: answering needs to wait")

// Bits in the third byte of the header (RFC 1035, section 4.1.1).
const (
	headerSize = 12

	bitResponse           = 0x80
	bitAuthoritative      = 0x04
	bitTruncated          = 0x02
	bitRecursionDesired   = 0x01
	bitRecursionAvailable = 0x80 // in the fourth byte
	bitCheckingDisabled   = 0x10 // in the fourth byte
)

// transport is the protocol over which a question has arrived.
type transport int

const (
	viaUDP transport = iota
	viaTCP
)

// parse reads a question. If raw cannot be answered as a question, it returns a nil query
// and the message to reply with, or nil if there must be no reply. It writes the reply to
// buf if buf is large enough.
func (s *Server) parse(raw []byte, from netip.AddrPort, via transport, start time.Time, buf []byte) (*query, []byte) {
	if len(raw) < headerSize || raw[2]&bitResponse != 0 || from.Port() == 0 {
		// There is no complete header, no port to reply to, or the message is a response. Two servers that answer responses would
		// never stop.
		return nil, nil
	}
	uint16At := func(offset int) int { return int(raw[offset])<<8 | int(raw[offset+1]) }
	opcode := int(raw[2] >> 3 & 0xf)
	refuse := func(rcode int) (*query, []byte) {
		m := new(dns.Msg)
		m.Id, m.Response, m.Rcode = uint16(uint16At(0)), true, rcode
		m.Opcode, m.RecursionDesired, m.CheckingDisabled = opcode, raw[2]&bitRecursionDesired != 0, raw[3]&bitCheckingDisabled != 0
		out, _ := m.PackBuffer(buf) // a header alone can always be packed
		return nil, out
	}
	// The header says how many records each section has. Check that before the costly unpacking.
	questions, answers, authorities, extras := uint16At(4), uint16At(6), uint16At(8), uint16At(10)
	switch {
	case opcode != dns.OpcodeQuery:
		return refuse(dns.RcodeNotImplemented)
	case len(raw) > maxQuery, questions != 1, answers > 0, authorities > 1, extras > 2: // an IXFR question has one authority record
		return refuse(dns.RcodeFormatError)
	}
	q := &query{msg: new(dns.Msg), from: from, tcp: via == viaTCP, size: len(raw), start: start, settings: s.settings.Load(), timer: &s.counters.domain}
	err := q.msg.Unpack(raw)
	if err != nil || len(q.msg.Question) != 1 || len(q.msg.Ns) != authorities || len(q.msg.Extra) != extras || !wholeQuestion(raw) {
		return refuse(dns.RcodeFormatError)
	}
	q.Question = q.msg.Question[0]
	q.lower = lower(q.Name)
	for _, rr := range q.msg.Extra {
		opt, ok := rr.(*dns.OPT)
		if !ok {
			continue
		}
		if q.opt != nil || opt.Hdr.Name != "." {
			return refuse(dns.RcodeFormatError) // RFC 6891, section 6.1.1
		}
		q.opt = opt
	}
	if q.opt != nil && !s.readCookie(q) {
		return refuse(dns.RcodeFormatError)
	}
	s.counters.countQuery(q.Qtype)
	return q, nil
}

// wholeQuestion reports whether type and class follow the first name in raw. The dns
// library also accepts a question that ends after its name.
func wholeQuestion(raw []byte) bool {
	// Skip the labels of the name. It ends with a zero byte, or with a compression pointer, whose first byte is at least 0xc0.
	offset := headerSize
	for offset < len(raw) && raw[offset] != 0 && raw[offset] < 0xc0 {
		offset += 1 + int(raw[offset])
	}
	if offset < len(raw) && raw[offset] != 0 {
		offset++ // a compression pointer has two bytes
	}
	return offset+1+4 <= len(raw) // the last byte of the name, and two bytes each for type and class
}

// Sizes of messages, in bytes.
const (
	minUDP = 512   // without EDNS (RFC 1035, section 4.2.1)
	maxUDP = 65467 // the largest payload of a packet
	maxTCP = 65523
)

// maxSize returns how long the answer may be, in bytes.
func (q *query) maxSize() int {
	if q.tcp {
		return maxTCP
	}
	if q.opt == nil {
		return minUDP
	}
	return min(max(int(q.opt.UDPSize()), minUDP), maxUDP)
}

// smallUDP reports whether the client accepts only UDP answers of up to 512 bytes. Such answers have a limited number
// of records.
func (q *query) smallUDP() bool {
	if q.tcp {
		return false
	}
	return q.opt == nil || q.opt.UDPSize() <= minUDP
}

// reply returns an answer without records.
func (q *query) reply() *dns.Msg {
	m := new(dns.Msg).SetReply(q.msg) // copies the ID, the question, and the RD and CD bits
	m.RecursionAvailable = len(q.settings.recursors) > 0
	m.Compress = !q.settings.DisableCompression
	return m
}

// answer returns the packed answer to q. It writes it to buf if buf is large enough. If q has no place and the answer needs a wait, it
// returns errWouldBlock. After any other error it returns a SERVFAIL answer and no error.
func (s *Server) answer(ctx context.Context, q *query, buf []byte) ([]byte, error) {
	m, err := s.respond(ctx, q)
	if errors.Is(err, errWouldBlock) {
		return nil, err
	}
	defer q.timer.observe(q.start)
	if err != nil {
		if ctx.Err() == nil {
			s.log.warnLimited("cannot answer a question, sending SERVFAIL", "name", q.Name, "error", err)
		}
		return s.servfail(q, buf), nil
	}
	if m != nil {
		return s.packReply(q, m, buf), nil
	}
	out, err := s.assemble(q, q.packed, buf)
	if err != nil {
		s.log.warnLimited("cannot encode an answer, sending SERVFAIL", "name", q.Name, "error", err)
		return s.servfail(q, buf), nil
	}
	return s.withinBudget(q, out, buf), nil
}

// servfail returns a packed SERVFAIL answer.
func (s *Server) servfail(q *query, buf []byte) []byte {
	return s.packReply(q, q.errorReply(dns.RcodeServerFailure), buf)
}

// packReply adds the OPT record to m and packs it. If the result is too long for the
// client, it packs an empty answer with the TC flag instead.
func (s *Server) packReply(q *query, m *dns.Msg, buf []byte) []byte {
	out, err := q.pack(m, buf)
	if err == nil && len(out) > q.maxSize() { // respond did not check the size
		m.Answer, m.Ns, m.Extra, m.Truncated = nil, nil, nil, true
		out, err = q.pack(m, buf)
	}
	if err != nil {
		s.log.warnLimited("cannot encode an answer, sending SERVFAIL", "name", q.Name, "error", err)
		out, _ = q.errorReply(dns.RcodeServerFailure).PackBuffer(buf) // the question was unpacked, so it can be packed
	}
	return s.withinBudget(q, out, buf)
}

// pack adds the OPT record to m and packs it, into buf if buf is large enough.
func (q *query) pack(m *dns.Msg, buf []byte) ([]byte, error) {
	if opt := q.answerOPT(); opt != nil {
		m.Extra = append(m.Extra, opt)
	}
	return m.PackBuffer(buf)
}

// withinBudget returns answer if it may be sent to the sender of q. If the sender's address is public, may be forged, and its network
// has received too much, it returns an empty answer with the TC flag instead, which makes an honest client ask over TCP.
func (s *Server) withinBudget(q *query, answer, buf []byte) []byte {
	mayBeForged := !q.tcp && !q.hasValidCookie
	excess := len(answer) - freeFactor*q.size
	if !mayBeForged || excess <= 0 || s.site.contains(q.from.Addr()) || s.limits.allowExcess(q.from.Addr(), excess) {
		return answer
	}
	s.cfg.Limits.Refused(limit.DNSPublicBytes, nil)
	s.log.warnLimited("a public network receives too many bytes over UDP, telling its clients to use TCP", "peer", q.from.Addr())
	short := q.reply()
	short.Truncated = true
	q.relayed = nil                // the client gets the recursor's options with the complete answer over TCP
	answer, _ = q.pack(short, buf) // the question was unpacked, so it can be packed
	return answer
}

// maxRelayedOPT is the maximum size of an OPT record to which a recursor's options are
// added, in bytes. It has to fit into every answer.
const maxRelayedOPT = 200

// answerOPT returns the OPT record of the answer, or nil if the question has none. It has
// the client's UDP size and DO bit (RFC 3225), the client subnet and a cookie. If the
// answer is relayed, the client subnet and the extended errors (RFC 8914) are those of
// the recursor.
func (q *query) answerOPT() *dns.OPT {
	if q.opt == nil {
		return nil
	}
	opt := &dns.OPT{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeOPT}}
	opt.SetUDPSize(max(q.opt.UDPSize(), minUDP))
	opt.SetDo(q.opt.Do())
	if q.relayed != nil {
		for _, o := range q.relayed.Option {
			if o.Option() != dns.EDNS0SUBNET && o.Option() != dns.EDNS0EDE {
				continue
			}
			opt.Option = append(opt.Option, o)
			if dns.Len(opt) > maxRelayedOPT {
				opt.Option = opt.Option[:len(opt.Option)-1]
			}
		}
	} else if i := slices.IndexFunc(q.opt.Option, func(o dns.EDNS0) bool { return o.Option() == dns.EDNS0SUBNET }); i >= 0 {
		if subnet, ok := q.opt.Option[i].(*dns.EDNS0_SUBNET); ok {
			echo := *subnet
			echo.SourceScope = 0 // the answer is valid for all networks
			if q.perClient {
				echo.SourceScope = subnet.SourceNetmask
			}
			opt.Option = append(opt.Option, &echo)
		}
	}
	if q.cookie != "" {
		opt.Option = append(opt.Option, &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: q.cookie})
	}
	return opt
}

// optSize returns the number of bytes that packReply adds for the OPT record.
func (q *query) optSize() int {
	if opt := q.answerOPT(); opt != nil {
		return dns.Len(opt)
	}
	return 0
}
