vrrp_instance six {
    interface eth1
    virtual_router_id 6
    use_vmac
    authentication {
        auth_type PASS
        auth_pass unused
    }
    virtual_ipaddress {
        fe80::1
        ~LST(HOST, a, b) 2001:db8::${HOST}
        192.0.2.9
    }
}
