package main

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/miekg/dns"
)

const ednsSize = 1232

// lookup is the operation that asks the client agent a DNS question, from a new socket as a resolver does. A # in the name stands for a
// number that changes, and is less than the scene's size.
func lookup(network, name string, kind uint16, wantCode int) op {
	return func(c *cluster, i int) error {
		conn, err := dialDNS(network, c.client())
		if err != nil {
			return err
		}
		defer conn.Close()
		return c.ask(conn, strings.ReplaceAll(name, "#", strconv.Itoa(i%c.size)), kind, wantCode)
	}
}

func address(name string) op { return lookup("udp", name, dns.TypeA, dns.RcodeSuccess) }

func srvRecords(network, name string) op { return lookup(network, name, dns.TypeSRV, dns.RcodeSuccess) }

func reverse(name string) op {
	return lookup("udp", name+".in-addr.arpa", dns.TypePTR, dns.RcodeSuccess)
}

func dialDNS(network string, a *agent) (*dns.Conn, error) {
	conn, err := dns.Dial(network, a.addr+":8600")
	if err == nil {
		conn.UDPSize = dns.DefaultMsgSize
	}
	return conn, err
}

// ask sends a question with EDNS. The cluster records the answer as one line for each record.
func (c *cluster) ask(conn *dns.Conn, name string, kind uint16, wantCode int) error {
	conn.SetDeadline(time.Now().Add(patience / 4))
	if err := conn.WriteMsg(new(dns.Msg).SetQuestion(name+".", kind).SetEdns0(ednsSize, false)); err != nil {
		return err
	}
	packet, err := conn.ReadMsgHeader(nil)
	if err != nil {
		return err
	}
	var answer dns.Msg
	if err := answer.Unpack(packet); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if answer.Rcode != wantCode || wantCode == dns.RcodeSuccess && len(answer.Answer) == 0 {
		return fmt.Errorf("%s: %s with %d records", name, dns.RcodeToString[answer.Rcode], len(answer.Answer))
	}
	var text []byte
	for _, record := range answer.Answer {
		text = fmt.Appendln(text, record)
	}
	c.record(text, int64(len(packet)))
	return nil
}
