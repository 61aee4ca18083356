<vms>
<vm id="6a1b2c3d-0000-4000-8000-00000000002a"><name>web</name><status>up</status><memory>268435456</memory><origin>ovirt</origin>
<bios><type>cluster_default</type></bios><os><type>rhel_9x64</type><boot><devices><device>hd</device></devices></boot></os>
<cpu><architecture>x86_64</architecture><topology><cores>2</cores><sockets>1</sockets><threads>1</threads></topology></cpu>
<high_availability><enabled>true</enabled></high_availability><cluster id="c1"/><host id="h1"/>
<disk_attachments>
<disk_attachment id="d2"><active>true</active><bootable>false</bootable><interface>virtio</interface>
<disk id="d2"><alias>data</alias><provisioned_size>4194304</provisioned_size><storage_type>image</storage_type></disk></disk_attachment>
<disk_attachment id="d1"><active>true</active><bootable>true</bootable><interface>virtio_scsi</interface>
<disk id="d1"><alias>root</alias><provisioned_size>8388608</provisioned_size><storage_type>image</storage_type>
<storage_domains><storage_domain id="s1"/></storage_domains></disk></disk_attachment>
</disk_attachments>
<nics><nic id="n1"><name>nic1</name><interface>virtio</interface><linked>true</linked><plugged>true</plugged>
<mac><address>56:6f:00:00:00:2a</address></mac><vnic_profile id="p1"/></nic></nics>
<snapshots><snapshot id="a"><snapshot_type>active</snapshot_type></snapshot></snapshots>
<tags><tag id="t1"><name>first</name></tag></tags>
</vm>
</vms>
