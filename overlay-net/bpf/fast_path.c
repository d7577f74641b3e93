/*
 * The router's fast path: forwards established TCP connections between containers of one network.
 *
 * `enter` runs on the ingress of each of the router's links, and `leave` on the egress. The first packets of a connection
 * take the normal path through routing, conntrack and the nftables rules. `leave` caches their output link and address
 * translation, and `enter` applies the cached route to later packets.
 *
 * A connection qualifies if both ends belong to one network whose members may always reach each other. One end may be a
 * VIP: then the destination is translated in requests, and the source in replies. The normal path still handles packets
 * with both ends translated, SYN, FIN and RST, fragments, oversized packets, and one packet per second, which refreshes
 * conntrack and the cache.
 *
 * Compiled by `build` in this directory. `../src/engine/fast_path.rs` loads it and mirrors its structures.
 */
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/pkt_cls.h>
#include <linux/tcp.h>
#include <stddef.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

/* Lifetime of a cached route, in nanoseconds. */
#define LIFETIME 1000000000ull

/* Cache size, with two entries per connection. The least recently used entry is evicted. */
#define MAX_ROUTES 32768

/* More than a node is expected to have. Further networks use the normal path. */
#define SUBNETS 4096

/* One direction of a connection, as a link of the router receives it. */
struct flow {
	__be32 source;
	__be32 target;
	__be16 source_port;
	__be16 target_port;
	__u32 link;
};

/* An address and port after translation. */
struct end {
	__be32 address;
	__be16 port;
	__u16 unused;
};

/* The cached output link and translation of a flow. */
struct route {
	__u64 expires;
	__u32 link;
	__u32 generation;
	__u8 addresses[2 * ETH_ALEN];
	__u32 translated;
	struct end end;
};

/* Which end of a packet is translated. */
enum { NEITHER, SOURCE_END, TARGET_END };

/* The last packet received on this CPU. It is recognised on egress only if it leaves before the next one arrives. */
struct entered {
	struct flow flow;
	__be32 sequence;
	__be32 acknowledged;
};

struct settings {
	/* Routes cached in another generation are invalid. */
	__u32 generation;
	/* The tunnel link, and the longest packet that every node accepts through it. */
	__u32 tunnel;
	__u32 tunnel_mtu;
};

struct subnet {
	__u32 length;
	__be32 address;
};

struct {
	__uint(type, BPF_MAP_TYPE_LRU_HASH);
	__uint(max_entries, MAX_ROUTES);
	__type(key, struct flow);
	__type(value, struct route);
} CONNECTIONS SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct entered);
} ENTERED SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_ARRAY);
	__uint(max_entries, 1);
	__type(key, __u32);
	__type(value, struct settings);
} SETTINGS SEC(".maps");

/* Maps each subnet of a qualifying network to a number for that network. */
struct {
	__uint(type, BPF_MAP_TYPE_LPM_TRIE);
	__uint(max_entries, SUBNETS);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__type(key, struct subnet);
	__type(value, __u32);
} NETWORKS SEC(".maps");

struct headers {
	struct ethhdr ethernet;
	struct iphdr ip;
	struct tcphdr tcp;
} __attribute__((packed));

/* Returns the headers of an unfragmented IPv4 TCP packet without IP options, or null. */
static __always_inline struct headers *headers_of(struct __sk_buff *packet)
{
	struct headers *found = (void *)(long)packet->data;
	const __be16 fragment = bpf_htons(0x3fff);

	if (packet->protocol != bpf_htons(ETH_P_IP) || (void *)(found + 1) > (void *)(long)packet->data_end)
		return 0;
	if (found->ip.ihl != 5 || found->ip.protocol != IPPROTO_TCP || found->ip.frag_off & fragment)
		return 0;
	return found;
}

static __always_inline int opens_or_ends(const struct headers *headers)
{
	return headers->tcp.syn | headers->tcp.fin | headers->tcp.rst;
}

static __always_inline __u32 network_of(__be32 address)
{
	struct subnet host = { .length = 32, .address = address };
	__u32 *network = bpf_map_lookup_elem(&NETWORKS, &host);

	return network ? *network : 0;
}

/* Returns whether the address or the port was translated. */
static __always_inline int differs(__be32 address, __be16 port, struct end end)
{
	return address != end.address || port != end.port;
}

/* Applies the cached translation. This invalidates pointers into the packet. */
static __always_inline int translate(struct __sk_buff *packet, const struct flow *flow, const struct route *route)
{
	const int source = route->translated == SOURCE_END;
	const __u32 ip = sizeof(struct ethhdr), tcp = ip + sizeof(struct iphdr);
	const __u32 checksum = tcp + offsetof(struct tcphdr, check);
	const __be32 address = source ? flow->source : flow->target;
	const __be16 port = source ? flow->source_port : flow->target_port;
	const struct end end = route->end;

	if (bpf_l4_csum_replace(packet, checksum, address, end.address, BPF_F_PSEUDO_HDR | sizeof(address)) ||
	    bpf_l4_csum_replace(packet, checksum, port, end.port, sizeof(port)) ||
	    bpf_l3_csum_replace(packet, ip + offsetof(struct iphdr, check), address, end.address, sizeof(address)))
		return -1;
	struct headers *headers = headers_of(packet);
	if (!headers)
		return -1;
	if (source) {
		headers->ip.saddr = end.address;
		headers->tcp.source = end.port;
	} else {
		headers->ip.daddr = end.address;
		headers->tcp.dest = end.port;
	}
	return 0;
}

SEC("classifier")
int enter(struct __sk_buff *packet)
{
	const __u32 key = 0;
	struct headers *headers = headers_of(packet);

	if (!headers)
		return TC_ACT_UNSPEC;
	struct flow flow = {
		.source = headers->ip.saddr,
		.target = headers->ip.daddr,
		.source_port = headers->tcp.source,
		.target_port = headers->tcp.dest,
		.link = packet->ifindex,
	};
	if (opens_or_ends(headers)) {
		bpf_map_delete_elem(&CONNECTIONS, &flow);
		return TC_ACT_UNSPEC;
	}
	struct settings *settings = bpf_map_lookup_elem(&SETTINGS, &key);
	struct route *route = bpf_map_lookup_elem(&CONNECTIONS, &flow);
	if (!settings)
		return TC_ACT_UNSPEC;
	if (!route || route->generation != settings->generation || route->expires < bpf_ktime_get_coarse_ns()) {
		struct entered *entered = bpf_map_lookup_elem(&ENTERED, &key);
		if (entered) {
			entered->flow = flow;
			entered->sequence = headers->tcp.seq;
			entered->acknowledged = headers->tcp.ack_seq;
		}
		return TC_ACT_UNSPEC;
	}
	const int crosses = route->link == settings->tunnel;
	__u32 length = packet->gso_size ? packet->gso_size + sizeof(struct iphdr) + headers->tcp.doff * 4
					: packet->len - sizeof(struct ethhdr);
	if (crosses && length > settings->tunnel_mtu)
		return TC_ACT_UNSPEC;
	/* Drop a packet that may be partly translated. */
	if (route->translated != NEITHER && translate(packet, &flow, route))
		return TC_ACT_SHOT;
	if (!crosses)
		return bpf_redirect_peer(route->link, 0);
	headers = headers_of(packet);
	if (!headers)
		return TC_ACT_SHOT;
	__builtin_memcpy(&headers->ethernet, route->addresses, sizeof(route->addresses));
	return bpf_redirect(route->link, 0);
}

SEC("classifier")
int leave(struct __sk_buff *packet)
{
	const __u32 key = 0;
	struct headers *headers = headers_of(packet);
	struct entered *entered = bpf_map_lookup_elem(&ENTERED, &key);
	struct settings *settings = bpf_map_lookup_elem(&SETTINGS, &key);

	if (!headers || !entered || !settings || opens_or_ends(headers))
		return TC_ACT_UNSPEC;
	if (entered->flow.link != packet->ingress_ifindex || entered->sequence != headers->tcp.seq ||
	    entered->acknowledged != headers->tcp.ack_seq)
		return TC_ACT_UNSPEC;
	struct flow flow = entered->flow;
	const struct end source = { .address = headers->ip.saddr, .port = headers->tcp.source };
	const struct end target = { .address = headers->ip.daddr, .port = headers->tcp.dest };
	const int other_source = differs(flow.source, flow.source_port, source);
	const int other_target = differs(flow.target, flow.target_port, target);
	const struct end end = other_source ? source : target;
	__u32 network = network_of(flow.source);
	if (other_source && other_target)
		return TC_ACT_UNSPEC;
	if (!network || network != network_of(flow.target) || network != network_of(end.address))
		return TC_ACT_UNSPEC;
	struct route route = {
		.expires = bpf_ktime_get_coarse_ns() + LIFETIME,
		.link = packet->ifindex,
		.generation = settings->generation,
		.translated = other_source ? SOURCE_END : other_target ? TARGET_END : NEITHER,
		.end = end,
	};
	__builtin_memcpy(route.addresses, &headers->ethernet, sizeof(route.addresses));
	bpf_map_update_elem(&CONNECTIONS, &flow, &route, BPF_ANY);
	return TC_ACT_UNSPEC;
}

/* These programs call no GPL-only helper. */
char LICENSE[] SEC("license") = "Apache-2.0";

/* The digest of this file. A test uses it to check that the object is up to date. */
char SOURCE[] SEC("source") = SOURCE_DIGEST;
